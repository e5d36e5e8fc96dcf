"""The list of current problems, and the facts that nodes gather and exchange for it."""
