"""Checks the invariants that the core's objects state at their fields, after every callback of a simulated process.

A check must not change any state or read a clock, because either would change the course of a seed.
"""
