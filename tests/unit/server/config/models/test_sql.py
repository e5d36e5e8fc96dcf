"""Options of the SQL store."""

import pytest
from pydantic import SecretStr

from server.config.models.sql import SqlOptions
from server.errors import OptionError

SECRET = "s3cret"


@pytest.mark.spec("O68", "O69", "O565")
@pytest.mark.parametrize(
    ("driver", "source", "option", "text"),
    [
        ("", f"nss:{SECRET}@/x", "--sql_driver", 'sql: unknown driver "" (forgotten import?)'),
        ("oracle", "", "--sql_driver", 'sql: unknown driver "oracle" (forgotten import?)'),
        ("mysql", "", "--sql_source", "for SQL stores, a data source must be specified"),
        ("postgres", "", "--sql_source", "for SQL stores, a data source must be specified"),
        ("mysql", f"nss:{SECRET}", "--sql_source", "invalid DSN: missing the slash separating the database name"),
        (
            "postgres",
            f"password={SECRET} readTimeout=5",
            "--sql_source",
            'unable to parse readTimeout: time: missing unit in duration "5"',
        ),
    ],
)
def test_invalid_driver_or_source_is_refused_without_showing_the_password(
    driver: str, source: str, option: str, text: str
) -> None:
    options = SqlOptions(driver=driver, source=SecretStr(source))
    with pytest.raises(OptionError) as refusal:
        options.data_source()
    assert (str(refusal.value), refusal.value.option) == (text, option)
    assert SECRET not in repr((refusal.value.__dict__, options))


@pytest.mark.spec("O69")
def test_source_is_parsed_into_driver_arguments() -> None:
    options = SqlOptions(driver="postgres", source=SecretStr(f"password={SECRET} dbname=nss"))
    options.data_source()
    assert options.data_source().arguments == {"password": SECRET, "dbname": "nss"}


@pytest.mark.parametrize(
    ("driver", "source"), [("postgres", "postgres://db/nss?user=nss"), ("mysql", "nss@tcp(db)/nss")]
)
def test_trailing_newline_of_the_sql_data_source_is_ignored(driver: str, source: str) -> None:
    plain, ended = (SqlOptions(driver=driver, source=SecretStr(text)) for text in (source, source + "\r\n"))
    assert ended.data_source() == plain.data_source()


@pytest.mark.spec("O70", "O72", "O568")
@pytest.mark.parametrize(
    ("limit", "no_caching", "rows", "warnings"),
    [
        (0, False, 0, ()),
        (0, True, 0, ()),
        (5, False, 5, ()),
        (4, False, 0, ("Option --sql_bulk_insert_limit has no effect below 5",)),
        (-1, False, 0, ("Option --sql_bulk_insert_limit has no effect below 5",)),
        (100, True, 0, ("Option --sql_bulk_insert_limit has no effect without caching",)),
    ],
)
def test_bulk_insert_limit_is_ignored_with_a_warning_if_it_is_small_or_caching_is_off(
    limit: int, no_caching: bool, rows: int, warnings: tuple[str, ...]
) -> None:
    options = SqlOptions(bulk_insert_limit=limit, no_caching=no_caching)
    assert (options.insert_rows_max, options.warnings()) == (rows, warnings)


@pytest.mark.spec("O68")
@pytest.mark.parametrize(
    ("written", "driver"),
    [("postgresql", "postgres"), ("PostgreSQL", "postgres"), ("MySQL", "mysql"), ("mariadb", "mysql"), ("x", "x")],
)
def test_common_database_names_are_accepted_as_drivers(written: str, driver: str) -> None:
    assert SqlOptions(driver=written).driver == driver
