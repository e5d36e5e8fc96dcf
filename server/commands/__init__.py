"""The command-line clients `stan-pub`, `stan-sub` and `stan-bench`.

Their options and output match the Go client's example programs of the same names, because scripts depend on them.
"""
