"""Runs private PostgreSQL and MariaDB servers, and creates databases with the SQL store's tables on them.

Most tests need only `created("postgres")`. The servers start on first use and stop when the tests finish. If the
environment variable TEST_MYSQLD holds the path of MySQL's `mysqld`, that server replaces MariaDB.

The servers do not fsync, so committed data survives `kill()` but not a power failure. They use the strictest defaults
found in practice: every table needs a primary key, and the isolation level detects conflicts.
"""

import atexit
import contextlib
import functools
import itertools
import os
import shutil
import signal
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import psycopg
import pymysql
import pytest
from psycopg.conninfo import make_conninfo

from tests.support.network.ports import HOST, free_port

DRIVERS: Final = ("postgres", "mysql")
MYSQLD: Final = os.environ.get("TEST_MYSQLD", "")
USER: Final = "nss"
PASSWORD: Final = "p@ss:w/rd?"
"""A password with every character that is special in a data source string."""
SCHEMA: Final = Path(__file__).resolve().parents[3] / "store" / "sql" / "schema"

POOL_SIZE: Final = 4
"""The number of sessions that a pooler opens to a database."""

START_TIMEOUT_S: Final = 60.0
STOP_TIMEOUT_S: Final = 30.0
_POLL_S: Final = 0.02
_PLACES: Final = (*map(str, sorted(Path("/usr/lib/postgresql").glob("*/bin"), reverse=True)), "/usr/sbin", "/usr/bin")


class DatabaseServer:
    """A database server whose port stays the same across restarts. If the tests run as root, it runs as `account`."""

    programs: tuple[str, ...]
    account: str
    impatience: str
    """A data source suffix that makes the server abort a transaction that is idle for one second."""

    def __init__(self, *options: str) -> None:
        self.port = free_port()
        self.options = options
        self.folder = Path(tempfile.mkdtemp(prefix="sql-test-"))
        self._process: subprocess.Popen[bytes] | None = None
        self._names = itertools.count(1)
        atexit.register(self.remove)
        self.give(self.folder)
        self.folder.chmod(0o700)
        self.initialize()
        self.start()
        self.prepare()

    @property
    def is_running(self) -> bool:
        return self._process is not None

    @property
    def pid(self) -> int:
        """The ID of the running server's main process."""
        assert self._process is not None
        return self._process.pid

    def initialize(self) -> None:
        """Create the data directory."""
        raise NotImplementedError

    def command(self) -> list[str]:
        raise NotImplementedError

    def ping(self) -> None:
        """Connect and authenticate once. The driver's exceptions propagate."""
        raise NotImplementedError

    def prepare(self) -> None:
        """Create the account that the tests use."""
        raise NotImplementedError

    def created(self, *, has_tables: bool = True) -> str:
        """Create a database, and return its data source string."""
        raise NotImplementedError

    def start(self) -> None:
        """Start the server and wait until it accepts connections."""
        assert self._process is None
        log = self.folder / "log"
        with log.open("ab") as output:
            self._process = self._popen(self.command(), stdout=output)
        deadline = time.monotonic() + START_TIMEOUT_S
        while True:
            try:
                return self.ping()
            except psycopg.Error, pymysql.err.Error:
                if self._process.poll() is not None or time.monotonic() > deadline:
                    raise RuntimeError(f"{self.programs[0]} does not start: {log.read_text()[-2000:]}") from None
            threading.Event().wait(_POLL_S)

    def stop(self) -> None:
        """Shut the server down gracefully."""
        self._end(signal.SIGINT if self.account == "postgres" else signal.SIGTERM)

    def kill(self) -> None:
        """Kill the server and its child processes with SIGKILL."""
        self._end(signal.SIGKILL)

    @contextlib.contextmanager
    def with_options(self, *options: str) -> Iterator[None]:
        """Run the server with these options during the block. It is restarted before and after."""
        self.stop()
        before, self.options = self.options, options
        try:
            self.start()
            yield
            self.stop()
        finally:
            self.options = before
            if not self.is_running:
                self.start()

    def give(self, path: Path) -> None:
        """Make the file readable only by the server."""
        path.chmod(0o600)
        if os.geteuid() == 0:
            shutil.chown(path, self.account)

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """Pause the server: connections stay open, but get no response."""
        assert self._process is not None
        stopped = [self._process.pid]
        try:
            pause_all_threads(stopped[0])
            for pid in self._pids()[1:]:  # children that exit now remain as zombies
                stopped.append(pid)
                pause_all_threads(pid)
            yield
        finally:
            for pid in reversed(stopped):
                os.kill(pid, signal.SIGCONT)

    def remove(self) -> None:
        """Stop the server permanently."""
        if self._process is not None:
            self.kill()
        shutil.rmtree(self.folder, ignore_errors=True)

    def _run(self, *command: str) -> None:
        process = self._popen(list(command), stdout=subprocess.PIPE)
        output, _ = process.communicate(timeout=START_TIMEOUT_S)
        assert process.returncode == 0, output.decode()

    def _popen(self, command: list[str], stdout: object) -> subprocess.Popen[bytes]:
        """Start a process under an account that the program accepts. It never outlives the test process."""
        account = ["--reuid", self.account, "--regid", self.account, "--clear-groups"] if os.geteuid() == 0 else []
        return subprocess.Popen(
            ["setpriv", *account, "--pdeathsig", "KILL", program(command[0]), *command[1:]],
            stdin=subprocess.DEVNULL,
            stdout=stdout,
            stderr=subprocess.STDOUT,
            cwd=self.folder,
        )

    def _pids(self) -> list[int]:
        assert self._process is not None
        pid = self._process.pid
        children = Path(f"/proc/{pid}/task/{pid}/children").read_text(encoding="ascii")
        return [pid, *map(int, children.split())]

    def _end(self, number: int) -> None:
        assert self._process is not None
        for pid in self._pids() if number == signal.SIGKILL else [self._process.pid]:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)
        self._process.wait(STOP_TIMEOUT_S)
        self._process = None


def pause_all_threads(pid: int) -> None:
    """Send SIGSTOP, and wait until all threads have stopped. On a busy machine they run for a while after it."""
    os.kill(pid, signal.SIGSTOP)
    deadline = time.monotonic() + STOP_TIMEOUT_S
    while not all(_is_stopped(task) for task in Path(f"/proc/{pid}/task").iterdir()):
        assert time.monotonic() < deadline, f"process {pid} does not stop"
        threading.Event().wait(_POLL_S)


def _is_stopped(task: Path) -> bool:
    """Whether the thread is stopped, or has ended."""
    try:
        return (task / "stat").read_text(encoding="ascii").rpartition(")")[2].split()[0] in "TZX"
    except FileNotFoundError, ProcessLookupError:
        return True


class PostgresServer(DatabaseServer):
    """A PostgreSQL server, which creates each database as a copy of a template."""

    programs = ("postgres", "initdb")
    account = "postgres"
    impatience = " idle_in_transaction_session_timeout=1s"

    def initialize(self) -> None:
        password = self.folder / "password"
        password.write_text(PASSWORD)
        self._run(
            *("initdb", "-D", "data", "-U", USER, "--pwfile", "password", "-A", "scram-sha-256"),
            *("--no-sync", "-E", "UTF8", "--locale", "C"),
        )

    def command(self) -> list[str]:
        settings = [
            *("listen_addresses=127.0.0.1", f"unix_socket_directories={self.folder}", "fsync=off"),
            "dynamic_shared_memory_type=mmap",  # in the data directory: a killed server would leave it in /dev/shm
            *("default_transaction_isolation=repeatable read", *self.options),
        ]
        return ["postgres", "-D", "data", "-p", str(self.port), *(part for item in settings for part in ("-c", item))]

    def ping(self) -> None:
        self._connect("postgres").close()

    def prepare(self) -> None:
        with self._connect("postgres") as connection:
            connection.execute("CREATE DATABASE tables")
        with self._connect("tables") as connection:
            connection.execute((SCHEMA / "postgres.sql").read_bytes())

    def created(self, *, has_tables: bool = True) -> str:
        name = f"nss_{next(self._names)}"
        with self._connect("postgres") as connection:
            connection.execute(
                f"CREATE DATABASE {name} TEMPLATE {'tables' if has_tables else 'template0'} STRATEGY file_copy"
            )
        return f"host={HOST} port={self.port} user={USER} password={PASSWORD} dbname={name} sslmode=disable"

    def follow(self, other: PostgresServer) -> None:
        """Restart as a standby of the other server."""
        signal_file = self.folder / "data" / "standby.signal"
        signal_file.touch()
        self.give(signal_file)
        self.options += (f"primary_conninfo={other.address}",)
        self.start()

    @property
    def address(self) -> str:
        """The address at which a standby connects to this server."""
        return make_conninfo("", host=HOST, port=self.port, user=USER, password=PASSWORD)

    def _connect(self, database: str) -> psycopg.Connection[tuple[object, ...]]:
        return psycopg.connect(
            host=HOST, port=self.port, user=USER, password=PASSWORD, dbname=database, autocommit=True, connect_timeout=5
        )


class PostgresStandby(PostgresServer):
    """A replica that follows a primary server and can be promoted."""

    programs = ("pg_basebackup",)

    def __init__(self, primary: PostgresServer) -> None:
        self._primary = primary
        super().__init__()

    def initialize(self) -> None:
        self._run(
            "pg_basebackup",
            "-d",
            self._primary.address,
            "-D",
            "data",
            "--write-recovery-conf",
            "--checkpoint=fast",
            "--no-sync",
        )

    def prepare(self) -> None:
        """Do nothing, because a replica already has the primary's accounts."""

    def wait_until_equal(self) -> None:
        """Wait until the replica has everything that is committed on the primary."""
        with self._primary._connect("postgres") as primary, self._connect("postgres") as connection:
            position = primary.execute("SELECT pg_current_wal_lsn()").fetchall()[0][0]
            deadline = time.monotonic() + START_TIMEOUT_S
            while connection.execute("SELECT pg_last_wal_replay_lsn() >= %s::pg_lsn", (position,)).fetchall() != [
                (True,)
            ]:
                assert time.monotonic() < deadline, "the standby does not follow"
                threading.Event().wait(_POLL_S)

    def hold_commits(self) -> None:
        """Make replication synchronous: the primary commits only what the replica also has."""
        with self._primary._connect("postgres") as primary:
            primary.execute("ALTER SYSTEM SET synchronous_standby_names='*'")
            primary.execute("SELECT pg_reload_conf()")

    def fall_behind(self) -> None:
        """Stop replicating."""
        with self._connect("postgres") as connection:
            connection.execute("ALTER SYSTEM SET primary_conninfo=''")
            connection.execute("SELECT pg_reload_conf()")
            deadline = time.monotonic() + START_TIMEOUT_S
            while connection.execute("SELECT * FROM pg_stat_wal_receiver").fetchall():
                assert time.monotonic() < deadline, "the standby still follows"
                threading.Event().wait(_POLL_S)

    def promote(self) -> None:
        """Promote the replica, so that it accepts writes."""
        with self._connect("postgres") as connection:
            assert connection.execute("SELECT pg_promote()").fetchall() == [(True,)]


class Pooler(DatabaseServer):
    """PgBouncer in front of a PostgreSQL server. Each transaction runs on any one of a few pooled sessions."""

    programs = ("pgbouncer",)
    account = "postgres"

    def __init__(self, server: PostgresServer, *options: str) -> None:
        self.server = server
        super().__init__(*options)

    def initialize(self) -> None:
        users = self.folder / "users"
        users.write_text(f'"{USER}" "{PASSWORD}"\n')
        self.give(users)

    def command(self) -> list[str]:
        settings = [
            *("[databases]", f"* = host={HOST} port={self.server.port}", "[pgbouncer]", f"listen_addr = {HOST}"),
            *(f"listen_port = {self.port}", "unix_socket_dir =", "auth_type = scram-sha-256", "auth_file = users"),
            *("pool_mode = transaction", f"default_pool_size = {POOL_SIZE}", "server_round_robin = 1", *self.options),
        ]
        file = self.folder / "settings"
        file.write_text("\n".join(settings))
        self.give(file)
        return ["pgbouncer", "settings"]

    def ping(self) -> None:
        psycopg.connect(self.of_pooler("dbname=postgres"), connect_timeout=5).close()

    def prepare(self) -> None:
        """Do nothing, because the pooler uses the accounts of the database server."""

    def created(self, *, has_tables: bool = True) -> str:
        return self.of_pooler(self.server.created(has_tables=has_tables))

    def of_pooler(self, source: str) -> str:
        """Return the data source string that reaches the same database through the pooler."""
        return make_conninfo(source, host=HOST, port=self.port, user=USER, password=PASSWORD, sslmode="disable")


class MariaServer(DatabaseServer):
    programs = ("mariadbd", "mariadb-install-db")
    account = "mysql"
    impatience = "?idle_write_transaction_timeout=1"

    def initialize(self) -> None:
        self._run(
            *("mariadb-install-db", "--no-defaults", f"--datadir={self.folder}/data", "--skip-test-db"),
            f"--tmpdir={self.folder}",  # a starting server removes all temporary tables in it
            "--auth-root-authentication-method=normal",
        )

    def command(self) -> list[str]:
        return [
            *("mariadbd", "--no-defaults", f"--datadir={self.folder}/data", f"--port={self.port}"),
            f"--tmpdir={self.folder}",
            *(f"--bind-address={HOST}", f"--socket={self.folder}/socket", f"--pid-file={self.folder}/pid"),
            *("--innodb-flush-log-at-trx-commit=2", "--innodb-flush-method=nosync", "--debug-no-sync"),
            *("--innodb-file-per-table=0", "--innodb-force-primary-key=ON", "--loose-innodb-snapshot-isolation=ON"),
            *self.options,
        ]

    def ping(self) -> None:
        self._connect().close()

    def prepare(self) -> None:
        with self._connect() as connection, connection.cursor() as cursor:
            cursor.execute(f"CREATE USER {USER} IDENTIFIED BY %s", (PASSWORD,))
            cursor.execute(f"GRANT ALL ON *.* TO {USER}")

    def created(self, *, has_tables: bool = True) -> str:
        name = f"nss_{next(self._names)}"
        with self._connect() as connection, connection.cursor() as cursor:
            cursor.execute(f"CREATE DATABASE {name} CHARACTER SET utf8mb4")
            cursor.execute(f"USE {name}")
            for statement in (SCHEMA / "mysql.sql").read_text(encoding="utf-8").split(";\n") if has_tables else ():
                if statement.strip():
                    cursor.execute(statement)
        return f"{USER}:{PASSWORD}@tcp({HOST}:{self.port})/{name}"

    def _connect(self) -> pymysql.Connection[pymysql.cursors.Cursor]:
        return pymysql.connect(
            host=HOST, port=self.port, user="root", ssl_disabled=True, connect_timeout=5, read_timeout=30
        )


class MysqlServer(MariaServer):
    """A MySQL server, by default without TLS and with the same packet limit as MariaDB."""

    programs = (MYSQLD,)
    impatience = "?wait_timeout=1"

    def initialize(self) -> None:
        self._run(
            *(MYSQLD, "--no-defaults", "--initialize-insecure", f"--datadir={self.folder}/data"),
            "--auto-generate-certs=OFF",
        )

    def command(self) -> list[str]:
        return [
            *(MYSQLD, "--no-defaults", f"--datadir={self.folder}/data", f"--port={self.port}", "--mysqlx=OFF"),
            *("--auto-generate-certs=OFF", "--max-allowed-packet=16M"),
            *(f"--tmpdir={self.folder}", f"--bind-address={HOST}", f"--socket={self.folder}/socket"),
            *(f"--pid-file={self.folder}/pid", "--innodb-flush-log-at-trx-commit=2", "--skip-log-bin"),
            *("--sql-require-primary-key=ON", *self.options),
        ]


_SERVERS: Final = {"postgres": PostgresServer, "mysql": MysqlServer if MYSQLD else MariaServer}


def new_server(driver: str, *options: str) -> DatabaseServer:
    """Start a private database server that the test may damage. Skips the test if it is not installed."""
    kind = _SERVERS[driver]
    for name in kind.programs:
        if program(name) is None:
            pytest.skip(f"{name} is not installed")
    return kind(*options)


def new_pooler(*options: str) -> Pooler:
    """Start a private PgBouncer in front of the shared PostgreSQL server."""
    server = shared_server("postgres")
    assert isinstance(server, PostgresServer)
    if program("pgbouncer") is None:
        pytest.skip("pgbouncer is not installed")
    return Pooler(server, *options)


@functools.cache
def shared_server(driver: str) -> DatabaseServer:
    """Return the database server that all tests of this process share."""
    return new_server(driver)


def created(driver: str, *, has_tables: bool = True) -> str:
    """Create an empty database on the shared server, and return its data source string."""
    return shared_server(driver).created(has_tables=has_tables)


def program(name: str) -> str | None:
    """Return the path of a database program, or None if it is not installed."""
    return shutil.which(name, path=os.pathsep.join((os.environ.get("PATH", ""), *_PLACES)))
