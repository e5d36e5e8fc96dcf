"""Runs `stan-admin` from a checkout: `python -m server.admin`."""

import sys

from server.admin.main import main

if __name__ == "__main__":
    sys.set_lazy_imports("normal")  # see `nats_streaming_commands`
    main()
