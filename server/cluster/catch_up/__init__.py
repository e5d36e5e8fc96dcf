"""Brings a member with a file store up to date by copying only the messages that it lacks from the leader.

Start with `rounds`, which describes the procedure and what a crash leaves. `supplier` is the leader's side.
"""
