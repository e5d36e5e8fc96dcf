"""Decides when a stream is purged, and when a work queue releases the jobs of a moved durable."""
