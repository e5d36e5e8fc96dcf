"""Lets a test control time: that of an event loop, of a worker, and the speeds that the server measures."""
