"""The journal: the Raft log, term and vote on disk. Each write group is fsynced before the next is written."""
