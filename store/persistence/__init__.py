"""The interface that every storage backend implements, and the threads that write to a backend and read from it."""
