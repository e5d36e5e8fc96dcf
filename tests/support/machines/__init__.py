"""Runs servers on separate Linux kernels, for faults that one kernel cannot show. See docs/design/simulation.md."""
