"""Tests a server on MySQL while an operator dumps the database or alters a table."""

import asyncio
from collections.abc import Iterator
from contextlib import closing, contextmanager

import pytest

from server.protocol import responses
from store.sql.mysql import MysqlSession
from store.sql.source import parse_source
from tests.support.clients.raw_client import RawClient
from tests.support.network.nats_process import NatsProcess
from tests.support.servers.ft_pair import FtPair
from tests.support.servers.ft_takeovers import CHANNEL, published
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.sql_servers import sql_options
from tests.support.stores.databases import created

pytestmark = [pytest.mark.slow, pytest.mark.asyncio]

DUMP_S = 5.0
"""Longer than three renewals of the store lock, and than the lease of the active server."""


def execute(source: str, statement: str) -> None:
    with closing(MysqlSession(parse_source("mysql", source))) as session:
        session.execute(statement, ())


@contextmanager
def dumping(source: str) -> Iterator[None]:
    """Lock all tables, as mysqldump does by default."""
    with closing(MysqlSession(parse_source("mysql", source))) as session:
        tables = ", ".join(f"{name} READ LOCAL" for (name,) in session.rows("SHOW TABLES", ()))
        session.execute(f"LOCK TABLES {tables}", ())
        yield


@pytest.mark.spec("O566")
async def test_active_server_waits_for_a_dump_that_locks_the_tables() -> None:
    """The dump outlasts the read timeout, and a publish waits for it."""
    source = created("mysql")
    with NatsProcess() as nats, FtPair(nats.url, options=sql_options("mysql", f"{source}?readTimeout=3s")) as pair:
        async with await RawClient.connect(nats.url, "app", cluster_id="pair") as client:
            with dumping(source):
                ack = client.publish_nowait(CHANNEL, b"during")
                await asyncio.wait([ack], timeout=DUMP_S)
                assert pair.active.is_running
                assert not ack.done()
            assert (await asyncio.wait_for(ack, 30)).error == ""
        assert await published(nats.url, b"after", "pair") == [b"during", b"after"]
        assert "--single-transaction" in pair.active.log
        assert "Server is active" not in pair.standby.log


@pytest.mark.spec("O561")
async def test_message_that_exceeds_the_column_is_logged_with_a_remedy_that_works() -> None:
    source, widen, data = created("mysql"), "ALTER TABLE Messages MODIFY data LONGBLOB", bytes(100_000)
    execute(source, "ALTER TABLE Messages MODIFY data BLOB")
    with ServerProcess(store="SQL", options=sql_options("mysql", source)) as server:
        execute(source, widen)
        async with await RawClient.connect(server.url, "app") as client:
            assert (await client.publish(CHANNEL, data)).error == responses.MAX_PAYLOAD
        server.wait_for_log(f"run `{widen}` or raise max_allowed_packet, and then restart the server")
        server.restart()
        assert await published(server.url, data) == [data]
