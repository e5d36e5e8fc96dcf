"""The number of random inputs that tests draw. `tools/check_random` raises it with the variable TEST_EFFORT."""

import os


def examples(count: int) -> int:
    """The value for `max_examples`, which is `count` in a normal run."""
    return count * int(os.environ.get("TEST_EFFORT", "1"))
