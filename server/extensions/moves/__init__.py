"""Moves a channel from one cluster group to another, while clients keep using it (O476).

Cluster groups are Raft clusters that share a cluster ID, each with its own channels. The *donor* gives the channel up,
and the *recipient* takes it over.
"""
