"""Volumes, shares and hosts whose size, speed and page cache a test controls."""
