"""`stan-admin`, the operator's tool for running servers, data directories and backups.

It reads the monitoring endpoints over HTTP, and sends requests about cluster members and stored data over NATS. It
modifies a data directory only while no server has it open. Access control is therefore left to NATS permissions and to
the file system.

`main.py` names the module of each command. The commands share two packages: `access` reaches a server, and `terminal`
checks arguments and prints results.
"""
