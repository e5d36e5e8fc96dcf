"""Finds the cluster's current problems, such as lost messages or nodes that are down, for display to operators."""
