"""A logger for the tests of one log handler."""

import logging
from collections.abc import Iterator
from contextlib import closing, contextmanager


@contextmanager
def logging_through(handler: logging.Handler) -> Iterator[logging.Logger]:
    """Yield a new logger, whose lines are their bare text, and close `handler` afterwards."""
    logger = logging.Logger("test", level=1)  # noqa: LOG001  it must not outlive the test
    logger.addHandler(handler)
    with closing(handler):
        yield logger
