"""Moves of durables and publishers to JetStream and back, while servers and the command are killed.

Read in this order: `plan` (the moves and kills of a seed), `checker`, `servers`, `applications` and `rounds`.
`tools/soak jetstream-moves` runs many rounds.
"""
