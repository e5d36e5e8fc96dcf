"""Moves a channel from one cluster group, the donor, to another, the recipient, while clients keep using it (O476)."""
