"""Support for the process and its event loop: signals, logging, time slicing and systemd integration."""
