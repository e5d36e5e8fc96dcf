"""Channel partitioning: several servers share a cluster ID, and each has its own channels (O465-O473, B140-B143)."""
