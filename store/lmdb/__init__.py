"""The LMDB backend, which persists the state in one LMDB environment that a single background thread writes."""
