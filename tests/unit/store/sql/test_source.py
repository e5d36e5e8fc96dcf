"""Data sources in all forms that the Go drivers read."""

import pytest

from store.errors import SourceError
from store.sql.source import parse_source
from tests.support.stores.databases import PASSWORD

LOCAL = {"host": "127.0.0.1", "port": 3306}


def mysql(user: str, password: str, database: str, **address: str | int) -> dict[str, object]:
    """Return the expected arguments for the MySQL driver."""
    return {"user": user, "password": password, "database": database, **(address or LOCAL)}


@pytest.mark.spec("O563")
@pytest.mark.parametrize(
    ("text", "arguments"),
    [
        ("nss:pw@/nss_db", mysql("nss", "pw", "nss_db")),
        ("nss@/nss_db", mysql("nss", "", "nss_db")),
        ("/nss_db", mysql("", "", "nss_db")),
        ("/", mysql("", "", "")),
        ("nss:pw@tcp/nss_db", mysql("nss", "pw", "nss_db")),
        ("nss:pw@tcp()/nss_db", mysql("nss", "pw", "nss_db")),
        ("nss:pw@(db)/nss_db", mysql("nss", "pw", "nss_db", host="db", port=3306)),
        ("nss:pw@tcp(db:3307)/nss_db", mysql("nss", "pw", "nss_db", host="db", port=3307)),
        ("nss:pw@tcp([de:ad::1]:3307)/nss_db", mysql("nss", "pw", "nss_db", host="de:ad::1", port=3307)),
        ("nss:pw@tcp([::1])/nss_db", mysql("nss", "pw", "nss_db", host="::1", port=3306)),
        ("nss:pw@tcp(::1)/nss_db", mysql("nss", "pw", "nss_db", host="::1", port=3306)),
        ("nss:pw@unix(/run/my sql.sock)/nss_db", mysql("nss", "pw", "nss_db", unix_socket="/run/my sql.sock")),
        ("nss:pw@unix/nss_db", mysql("nss", "pw", "nss_db", unix_socket="/tmp/mysql.sock")),
        ("nss:p@s:s/w(r)d@tcp(db:1)/nss_db", mysql("nss", "p@s:s/w(r)d", "nss_db", host="db", port=1)),
        (f"nss:{PASSWORD}@/nss_db", mysql("nss", PASSWORD, "nss_db")),
        ("nss:100%25@/a%2Fb", mysql("nss", "100%25", "a/b")),
        ("nss:pw@/nss_db?timeout=1m30s", mysql("nss", "pw", "nss_db", **LOCAL, connect_timeout=90)),
        ("nss:pw@/nss_db?timeout=1ms", mysql("nss", "pw", "nss_db", **LOCAL, connect_timeout=1)),
        ("nss:pw@/nss_db?parseTime=true&charset=utf8&loc=Europe%2FBerlin&flag", mysql("nss", "pw", "nss_db")),
    ],
)
def test_mysql_data_source_is_parsed(text: str, arguments: dict[str, object]) -> None:
    source = parse_source("mysql", text)
    assert source.arguments == arguments
    assert source.variables == {}
    assert (source.tls, source.read_timeout_s, source.write_timeout_s) == ("false", None, None)


@pytest.mark.spec("O564")
@pytest.mark.parametrize(
    ("text", "arguments"),
    [
        ("dbname=nss", {"dbname": "nss"}),
        ("", {}),
        (
            "  user=nss   password=p@ss:w/rd?\thost=db port=5433 ",
            {"user": "nss", "password": PASSWORD, "host": "db", "port": "5433"},
        ),
        (r"password='it\'s a \\ \"secret\"' dbname=nss", {"password": 'it\'s a \\ "secret"', "dbname": "nss"}),
        (r"password=a\ b dbname=''", {"password": "a b", "dbname": ""}),
        ("password=a=b user= dbname=nss", {"password": "a=b", "user": "", "dbname": "nss"}),
        (
            "host=/run/postgresql sslmode=verify-full sslrootcert=ca.pem",
            {"host": "/run/postgresql", "sslmode": "verify-full", "sslrootcert": "ca.pem"},
        ),
        (
            "host=::1 connect_timeout=3 application_name=x",
            {"host": "::1", "connect_timeout": "3", "application_name": "x"},
        ),
        ("binary_parameters=yes dbname=nss", {"dbname": "nss"}),
        (
            "postgres://nss:pw@db:5433/nss_db?sslmode=disable",
            {"user": "nss", "password": "pw", "host": "db", "port": "5433", "dbname": "nss_db", "sslmode": "disable"},
        ),
        (
            "postgresql://nss:p%40ss%3Aw%2Frd%3F@db/nss%20db",
            {"user": "nss", "password": PASSWORD, "host": "db", "dbname": "nss db"},
        ),
        ("postgres://nss:a:b@db", {"user": "nss", "password": "a:b", "host": "db"}),
        ("postgres://[::1]:5433/nss_db", {"host": "::1", "port": "5433", "dbname": "nss_db"}),
        ("postgres://[::1]/", {"host": "::1"}),
        (
            "postgres:///nss_db?host=/run/postgresql&user=a@b",
            {"dbname": "nss_db", "host": "/run/postgresql", "user": "a@b"},
        ),
        ("postgres://one:1,two:2/nss_db", {"host": "one,two", "port": "1,2", "dbname": "nss_db"}),
        ("postgres://", {}),
    ],
)  # fmt: skip
def test_postgres_data_source_is_parsed_as_pairs_or_url(text: str, arguments: dict[str, object]) -> None:
    source = parse_source("postgres", text)
    assert source.arguments == arguments
    assert source.variables == {}
    assert (source.read_timeout_s, source.write_timeout_s) == (None, None)


@pytest.mark.spec("O563", "O564")
@pytest.mark.parametrize(
    ("driver", "text", "limits_s"),
    [
        ("mysql", "/nss?readTimeout=5s&writeTimeout=1m", (5, 60)),
        ("mysql", "/nss?writeTimeout=250ms", (None, 0.25)),
        ("mysql", "/nss?readTimeout=0&writeTimeout=-1s", (None, None)),
        ("postgres", "readTimeout=5s dbname=nss writeTimeout=1.5s", (5, 1.5)),
        ("postgres", "READTIMEOUT=1h writetimeout=0s", (3600, None)),
        ("postgres", "postgres://db/nss?readTimeout=5s&WriteTimeout=6s", (5, 6)),
    ],
)
def test_timeouts_are_parsed_as_go_durations(
    driver: str, text: str, limits_s: tuple[float | None, float | None]
) -> None:
    source = parse_source(driver, text)
    assert (source.read_timeout_s, source.write_timeout_s) == limits_s


@pytest.mark.spec("O563", "O564")
@pytest.mark.parametrize(
    ("driver", "text", "variables"),
    [
        (
            "mysql",
            "/nss?sql_mode=%27ANSI%27&innodb_lock_wait_timeout=5&a=b+c",
            {"sql_mode": "'ANSI'", "innodb_lock_wait_timeout": "5", "a": "b c"},
        ),
        (
            "postgres",
            "search_path=nss dbname=x statement_timeout=5000",
            {"search_path": "nss", "statement_timeout": "5000"},
        ),
        ("postgres", "postgres://db/x?search_path=a%2Cb", {"search_path": "a,b"}),
    ],
)  # fmt: skip
def test_unknown_parameters_become_session_variables(driver: str, text: str, variables: dict[str, str]) -> None:
    assert parse_source(driver, text).variables == variables


@pytest.mark.spec("O563")
@pytest.mark.parametrize(
    ("value", "mode"),
    [
        ("true", "true"),
        ("True", "true"),
        ("1", "true"),
        ("0", "false"),
        ("skip-verify", "skip-verify"),
        ("Preferred", "preferred"),
    ],
)  # fmt: skip
def test_mysql_tls_modes_are_parsed(value: str, mode: str) -> None:
    assert parse_source("mysql", f"/nss?tls={value}").tls == mode


DSN_FORMS = "expected user:password@tcp(host:port)/database or user:password@unix(/path)/database"
SECRET = "s3cret"
ESCAPE = (
    "invalid database URL: expected postgres://user:password@host:port/database, with / ? # and @ in a password"
    " written as %2F %3F %23 and %40"
)
PAIRS = "invalid connection string: expected space-separated name=value pairs; quote values that contain spaces"


@pytest.mark.spec("O68", "O563", "O564")
@pytest.mark.parametrize(
    ("driver", "text", "error"),
    [
        ("", "x", 'sql: unknown driver "" (forgotten import?)'),
        ("Mysql", "x", 'sql: unknown driver "Mysql" (forgotten import?)'),
        ("mysql", f"nss:{SECRET}@tcp(db)", "invalid DSN: missing the slash separating the database name"),
        ("mysql", "", "invalid DSN: missing the slash separating the database name"),
        ("mysql", f"nss:{SECRET}@tcp(db/nss", "invalid DSN: network address not terminated (missing closing brace)"),
        (
            "mysql",
            f"nss:{SECRET}@tcp(db)/nss?loc=Europe/Berlin",
            "invalid DSN: did you forget to escape a param value?",
        ),
        ("mysql", f"nss:{SECRET}@udp(db)/nss", f'default addr for network "udp" unknown: {DSN_FORMS}'),
        ("mysql", f"nss:{SECRET}/nss", f"default addr for network [REDACTED] unknown: {DSN_FORMS}"),
        ("mysql", f"nss:{SECRET}@tcp(db:x)/nss", 'invalid port "x": it must be 1 to 65535'),
        ("mysql", f"nss:{SECRET}@tcp(db:65536)/nss", 'invalid port "65536": it must be 1 to 65535'),
        ("mysql", f"nss:{SECRET}@/nss?readTimeout=5", 'time: missing unit in duration "5"'),
        ("mysql", f"nss:{SECRET}@/nss?timeout=x", 'time: invalid duration "x"'),
        ("mysql", f"nss:{SECRET}@/nss?tls=mine", "invalid value / unknown config name: mine"),
        (
            "postgres",
            f"password={SECRET} readTimeout=5",
            'unable to parse readTimeout: time: missing unit in duration "5"',
        ),
        ("postgres", "WRITETIMEOUT=x", 'unable to parse writeTimeout: time: invalid duration "x"'),
        ("postgres", f"password=my {SECRET}", PAIRS),
        ("postgres", f"password='{SECRET} dbname=nss", PAIRS),
        ("postgres", f"password='{SECRET}'x", PAIRS),
        ("postgres", f"password={SECRET} port=0", 'invalid port "0": it must be 1 to 65535'),
        ("postgres", f"postgres://nss:a/{SECRET}@db/nss", ESCAPE),
        ("postgres", f"postgres://nss:a?{SECRET}@db/nss", ESCAPE),
        ("postgres", f"postgres://nss:{SECRET}@db:x/nss", ESCAPE),
        ("postgres", f"postgres://nss:{SECRET}/nss", ESCAPE),
        ("postgres", f"postgres://nss:{SECRET}:x", ESCAPE),
        ("postgres", f"postgres://nss:{SECRET}@db:70000/nss", 'invalid port "70000": it must be 1 to 65535'),
    ],
)  # fmt: skip
def test_invalid_data_source_is_refused_without_showing_the_password(driver: str, text: str, error: str) -> None:
    with pytest.raises(SourceError) as failure:
        parse_source(driver, text)
    assert str(failure.value) == error


@pytest.mark.spec("O565")
@pytest.mark.parametrize(
    ("driver", "text", "place"),
    [
        ("mysql", f"nss:{SECRET}@tcp(db:3307)/nss_db?x={SECRET}", 'mysql database "nss_db" at db:3307'),
        ("mysql", f"nss:{SECRET}@unix(/run/s)/nss_db", 'mysql database "nss_db" at /run/s'),
        ("postgres", f"password={SECRET} dbname=nss_db x={SECRET}", 'postgres database "nss_db"'),
        ("postgres", f"postgres://nss:{SECRET}@db:5433/nss_db", 'postgres database "nss_db" at db:5433'),
    ],
)
def test_password_appears_in_neither_the_description_nor_the_repr(driver: str, text: str, place: str) -> None:
    source = parse_source(driver, text)
    assert source.place == place
    assert SECRET not in repr(source)


@pytest.mark.spec("O563", "O564")
@pytest.mark.parametrize(
    ("driver", "text", "usual"),
    [
        ("postgres", "host = db password= 'a b' dbname =nss", "host=db password='a b' dbname=nss"),
        ("postgres", "database=nss", "dbname=nss"),
        ("postgres", "dbname=nss krbspn=postgres/db sslinline=false", "dbname=nss"),
        ("mysql", "/nss?tls=", "/nss"),
        ("mysql", "u:p@tcp4(db:1)/nss", "u:p@tcp(db:1)/nss"),
        ("mysql", "u:p@tcp(db)/nss?sql_mode=@@global.sql_mode", "u:p@tcp(db)/nss?sql_mode=%40%40global.sql_mode"),
    ],
)
def test_alternative_spellings_of_the_go_drivers_are_accepted(driver: str, text: str, usual: str) -> None:
    assert parse_source(driver, text) == parse_source(driver, usual)
