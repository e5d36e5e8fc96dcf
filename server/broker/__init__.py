"""The STAN broker on the leader: it accepts publishes and requests, delivers messages and enforces retention.

It does no I/O. `shell.py` declares what it needs from outside.
"""
