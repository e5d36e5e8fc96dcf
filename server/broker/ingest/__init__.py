"""The hot path: turns socket reads into log entries, and applied entries into PubAcks.

`parser` parses the bytes from NATS, and `batches` collects the resulting messages and operations. `proposer`
proposes each batch as a log entry and distributes the results once the entry is applied.
"""
