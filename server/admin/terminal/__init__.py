"""What every command shares with its terminal: arguments, prompts, tables, progress and errors."""
