"""The rules that turn facts into problems with advice. `listing.py` collects those of the other modules."""
