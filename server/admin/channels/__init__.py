"""The `stan-admin channels` commands, which list, purge, delete, move and assign channels."""
