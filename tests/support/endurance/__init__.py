"""The endurance run, which internals/design/simulation.md describes."""
