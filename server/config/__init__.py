"""The server's options, their units and validation, and the parser for configuration files.

A file is parsed into a tree that records the position of every value, so that errors can cite it. The streaming keys
become options, and the remaining keys that NATS recognises are passed to the embedded NATS server. No other package
parses the NATS configuration syntax. Passwords and keys never appear in a message or a `repr`.

The modules outside the subpackages are needed before the client port opens, which each further package would delay.
"""
