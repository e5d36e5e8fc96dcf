"""The STAN broker on the leader: it accepts publishes and requests, delivers messages and enforces retention."""
