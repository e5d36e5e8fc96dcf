"""The `nats-streaming-server` command: its entry point, option parsing, help texts and subcommands."""
