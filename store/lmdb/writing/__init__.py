"""Changes the data file on the writer's thread: batches, deletions, archiving and compaction."""
