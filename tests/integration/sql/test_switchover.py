"""The path between the server and its database changes under load.

Every publish is answered, and every acknowledged message is stored once.
"""

import asyncio
from collections.abc import Callable, Iterable
from itertools import count, takewhile

import pytest
from psycopg.conninfo import make_conninfo

from server.protocol import responses
from server.protocol import stan_pb2 as pb
from tests.support.clients.raw_client import RawClient
from tests.support.servers.server_process import ServerProcess
from tests.support.stores.databases import HOST, PostgresServer, PostgresStandby, new_pooler, new_server
from tests.support.tiers import full

PUBLISHERS = 200
WITNESSED = 20
"""The number of sequential publishes before and after the change, in addition to the background load."""
DEADLINE_S = 60.0


async def publish(client: RawClient, name: str, numbers: Iterable[int]) -> list[bytes]:
    """Publish sequentially, and return the messages that were acknowledged."""
    acked = []
    for number in numbers:
        payload = f"{name}-{number}".encode()
        answer = await client.publish("foo", payload, timeout_s=DEADLINE_S)
        assert answer.error in ("", responses.ACK_TIMEOUT)
        if not answer.error:
            acked.append(payload)
    return acked


async def check_under_load(source: str, change: Callable[[], None]) -> None:
    """Publish before, during and after `change`."""
    options = ("--sql_driver", "postgres", "--sql_source", source)
    with ServerProcess(store="SQL", options=options) as server:
        async with await RawClient.connect(server.url, "me") as client:
            is_over = asyncio.Event()
            publishers = [
                asyncio.create_task(publish(client, str(name), takewhile(lambda _: not is_over.is_set(), count())))
                for name in range(PUBLISHERS)
            ]
            acked = await publish(client, "before", range(WITNESSED))
            await asyncio.to_thread(change)
            acked += await publish(client, "after", range(WITNESSED))
            is_over.set()
            acked += [payload for some in await asyncio.gather(*publishers) for payload in some]
            subscription = await client.subscribe("foo", start=pb.First)
            stored = await subscription.take(len(acked), timeout_s=DEADLINE_S)
            assert sorted(message.data for message in stored) == sorted(acked)


@pytest.mark.spec("O564", "O565")
@pytest.mark.parametrize("is_killed", [True, *full([False])])
@pytest.mark.asyncio
async def test_server_continues_when_the_standby_database_is_promoted(is_killed: bool) -> None:
    """No acknowledged message is lost, whether the primary database is killed or stopped gracefully."""
    primary = new_server("postgres")
    assert isinstance(primary, PostgresServer)
    source = primary.created()
    standby = PostgresStandby(primary)
    standby.hold_commits()

    def switch() -> None:
        if is_killed:
            primary.kill()
            standby.promote()
        else:
            primary.stop()
            standby.promote()
            primary.follow(standby)

    await check_under_load(make_conninfo(source, host=f"{HOST},{HOST}", port=f"{primary.port},{standby.port}"), switch)
    standby.remove()
    primary.remove()


@pytest.mark.spec("O564", "O565")
@pytest.mark.asyncio
async def test_server_continues_when_the_connection_pooler_dies() -> None:
    """Every acknowledged message is stored exactly once."""
    pooler = new_pooler()

    def restart() -> None:
        pooler.kill()
        pooler.start()

    await check_under_load(pooler.created(), restart)
    pooler.remove()
