"""JetStream mirrors and sources under faults, with real NATS servers.

Read in this order: `plan` (the faults of a seed), `checker`, `topology`, `clients`, `pair` and `rounds`.
`tools/soak jetstream` runs many rounds.
"""
