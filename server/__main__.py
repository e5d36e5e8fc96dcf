"""Runs the server from a checkout: `python -m server`."""

import sys

from server.cli.main import main

if __name__ == "__main__":
    sys.set_lazy_imports("normal")  # see `nats_streaming_commands`
    sys.exit(main())
