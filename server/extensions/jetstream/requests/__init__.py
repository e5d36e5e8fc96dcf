"""Handles the data API's requests for the bridge."""
