"""Passes a whole store on: snapshots, backups of a running store, and what a lagging member copies."""
