"""The interface that every storage backend implements, and the thread that commits its transactions."""
