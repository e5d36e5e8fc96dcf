"""The SQL backend, which keeps the store in the tables of a PostgreSQL, MySQL or MariaDB database.

It implements the same `Backend` protocol as LMDB (`store/persistence/backend.py`). `collect` turns changes of the state
into rows, `write` writes the rows in one transaction, and `load` rebuilds the state from them.
"""
