"""Runs servers on separate kernels, for faults that one kernel cannot show. See internals/design/simulation.md."""
