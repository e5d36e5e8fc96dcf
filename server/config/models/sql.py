"""The options of the SQL store, and their validation (O68-O72)."""

from typing import Final

from pydantic import SecretStr, field_validator

from server.config.models.checks import Frozen
from server.config.table.option_table import default
from server.errors import OptionError
from store.errors import SourceError
lazy from store.sql.source import DRIVERS, DataSource, parse_source

SOURCE_VARIABLE: Final = "STAN_SQL_SOURCE"
"""The environment variable that passes the SQL data source to tools, keeping its password out of the process list."""

_DRIVERS: Final = {"postgres": "postgres", "postgresql": "postgres", "mysql": "mysql", "mariadb": "mysql"}

BULK_INSERT_LIMIT_MIN: Final = 5
"""Minimum effective `bulk_insert_limit`. Smaller values mean no limit (O568)."""


class SqlOptions(Frozen):
    """The options of the SQL store. They are validated only if the store type is SQL."""

    driver: str = default("sql.driver")
    source: SecretStr = SecretStr("")
    """The data source name (connection string), which may contain a password."""
    no_caching: bool = default("sql.no_caching")
    max_open_conns: int = default("sql.max_open_conns")
    """Maximum number of database connections. Operations wait when all are in use. 0 or less means unlimited."""
    bulk_insert_limit: int = default("sql.bulk_insert_limit")
    """The configured maximum number of rows per INSERT. A value below 5 means no limit."""

    @field_validator("driver", mode="after")
    @classmethod
    def _known_driver(cls, driver: str) -> str:
        return _DRIVERS.get(driver.lower(), driver)

    @property
    def insert_rows_max(self) -> int:
        """The effective maximum number of rows per INSERT, or 0 for unlimited (O568)."""
        is_used = self.bulk_insert_limit >= BULK_INSERT_LIMIT_MIN and not self.no_caching
        return self.bulk_insert_limit if is_used else 0

    def data_source(self) -> DataSource:
        """Parse and return the connection string. Raises OptionError, worded as in the original."""
        text = self.source.get_secret_value().strip("\r\n")  # secret files usually end with a newline
        if self.driver in DRIVERS and not text:
            raise OptionError("for SQL stores, a data source must be specified", option="--sql_source")
        try:
            return parse_source(self.driver, text)
        except SourceError as error:
            is_known = self.driver in DRIVERS
            raise OptionError(str(error), option="--sql_source" if is_known else "--sql_driver") from None

    def warnings(self) -> tuple[str, ...]:
        if self.bulk_insert_limit == self.insert_rows_max:
            return ()
        reason = "without caching" if self.no_caching else f"below {BULK_INSERT_LIMIT_MIN}"
        return (f"Option --sql_bulk_insert_limit has no effect {reason}",)
