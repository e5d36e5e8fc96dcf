"""The JetStream bridge: mirrors channels to streams and streams to channels, for applications that migrate."""
