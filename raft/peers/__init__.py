"""Communication between cluster nodes: message framing, loss detection, and tracking of reachable nodes.

The layers, from the Raft node down to the bytes, are `peers`, `links`, `session` and `frame`. `wire` encodes the
messages. Frames travel over a carrier (NATS in production), which may lose them.
"""
