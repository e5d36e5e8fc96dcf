"""Decides how a cluster member reacts to each message and tick. Pure.

`replica` handles messages and ticks. It uses `election` for the voting rules, `lease` to compute how long a leader may
serve, and `sender` to replicate the log. `admission` adds and removes members.
"""
