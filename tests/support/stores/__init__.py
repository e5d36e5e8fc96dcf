"""Creates, inspects and disturbs stores, databases, archives and backups."""
