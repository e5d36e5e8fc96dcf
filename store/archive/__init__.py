"""Archives the messages that retention limits remove: writes them to files for the operator's archive script."""
