"""The `stan-admin jetstream` commands, which monitor and complete a migration to JetStream."""
