"""Log formatting and log destinations: stderr, files and syslog."""
