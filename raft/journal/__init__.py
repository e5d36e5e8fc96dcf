"""The journal: the on-disk copy of the Raft log, the current term and the vote.

Changes are written in batches, called write groups. Each write group is fsynced before the next one is written.
"""
