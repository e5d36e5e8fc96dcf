"""Changes the direction of copying, and exchanges the messages that only one side has."""
