"""The `stan-admin channels` commands that change something. `channels ls` and `info` are in `listings.py`."""
