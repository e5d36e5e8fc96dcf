"""Runs the same client sessions against the original and this server, and compares all that the clients observe.

In reading order: `steps`, `sessions`, `observations`, `player`, `comparison` and `rounds`.
`tools/soak original --only transcripts` runs many rounds.
"""
