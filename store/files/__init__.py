"""File system support: data directories and their locks, free space, and differences between operating systems."""
