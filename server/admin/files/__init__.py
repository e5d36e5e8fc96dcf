"""The commands that work directly on data directories, backup files and the SQL schema."""
