"""Handles the requests of clients.

Each request is validated on receipt, with the checks in the order of the specification. It then becomes an operation
for the log, and the reply is sent when that operation is applied.
"""
