"""Brings a member with a file store up to date by copying only the messages that it lacks from the leader."""
