"""The exception that a failed check raises. Invariants have their numbers from the specification: R1 to R20."""


class ViolationError(Exception):
    """An invariant is broken. `rule` is an R number or the name of a Raft property."""

    def __init__(self, rule: str, text: str) -> None:
        super().__init__(f"{rule}: {text}")
        self.rule = rule
