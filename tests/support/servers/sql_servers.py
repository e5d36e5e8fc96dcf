"""Options and parameters for tests of a server with the SQL store."""

import pytest

from tests.support.stores.databases import DRIVERS

drivers = pytest.mark.parametrize("driver", DRIVERS)

DEADLINE_S = 60.0
FULL_COUNT = 1000


def sql_options(driver: str, source: str) -> tuple[str, ...]:
    """Return the options for a server with the SQL store."""
    return ("-st", "SQL", "--sql_driver", driver, "--sql_source", source)
