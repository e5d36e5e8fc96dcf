"""Runs the embedded nats-server as a child process: finds the program, configures it and restarts it when it exits.

Its configuration is a generated file that only this user can read, because it contains secrets. The file is removed
once nats-server has read it. Errors about a line of that file are reported with the configuration key instead of the
line number.
"""
