"""Random migrations between the real original and this server, with the original's own restart as the reference.

Read in this order: `plan` (what a seed selects), `site`, `clients`, `traffic`, `probe` (what is observed),
`comparison`, `checker`, `steps` and `recordings`. `tools/soak original` runs many rounds.
"""
