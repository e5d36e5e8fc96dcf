"""Names, creates and checks the JetStream consumers that replace durables."""
