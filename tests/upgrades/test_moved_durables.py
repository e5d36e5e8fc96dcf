"""Both releases keep the mark of a moved durable, whichever of them has moved it."""

import asyncio
from pathlib import Path

import pytest

from tests.support.clients.jetstream import Application, jetstream_in
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import in_process
from tests.support.servers.cluster_groups import configuration
from tests.support.servers.releases import Release, former
from tests.support.servers.server_process import ServerProcess, StoreType
from tests.support.stores.databases import created

__all__ = ["former"]

MIRROR = 'allow_data_requests: true, jetstream { mirror: ["orders"] }'


def leave_durable(app: Application) -> None:
    """Create the offline durable `billing`, and then publish a message for it."""

    async def subscribe() -> None:
        async with await RawClient.connect(app.url, "billing") as client:
            await client.close_subscription(await client.subscribe("orders", durable_name="billing"))

    asyncio.run(subscribe())
    assert app.publish("orders", "first") == ""


def move_durable(app: Application) -> None:
    done = app.admin("jetstream", "move-durable", "orders", "billing", "--yes")
    assert done.status == 0, done


def consumers(server: ServerProcess) -> list[str]:
    """Return the consumer to which each durable of `orders` has moved, or "" for one that has not."""
    listed = in_process("durables", "ls", "orders", "--json", "--monitor", server.monitoring_url).document
    return [one.get("moved_to", "") for one in listed]


def restart(server: ServerProcess, release: Release | None) -> None:
    server.stop()
    server.fork_host = release and release.host
    server.start()


@pytest.mark.spec("O1280")
@pytest.mark.parametrize("store", ["FILE", "SQL"])
def test_rollback_works_before_and_after_a_durable_is_moved(former: Release, tmp_path: Path, store: StoreType) -> None:
    (tmp_path / "stan.conf").write_text(f"streaming {{ {MIRROR} }}")
    options = ("-c", str(tmp_path / "stan.conf"))
    if store == "SQL":
        options += ("--sql_driver", "postgres", "--sql_source", created("postgres"))

    with (
        jetstream_in(tmp_path) as nats,
        ServerProcess(store=store, nats_url=nats.url, options=options, monitoring=True) as server,
    ):
        app = Application(nats.url)
        leave_durable(app)
        assert app.admin("jetstream", "move-durable", "orders", "billing", "--dry-run").status == 0
        restart(server, former)
        assert consumers(server) == [""]

        restart(server, None)
        move_durable(app)
        restart(server, former)
        assert consumers(server) == ["orders/billing"]

        # The last release's leader and this release's tool undo the move, and repeat it.
        back = app.admin("jetstream", "move-durable", "orders", "billing", "--back", "--yes")
        assert (back.status, consumers(server)) == (0, [""]), back
        move_durable(app)
        restart(server, None)
        assert consumers(server) == ["orders/billing"]


@pytest.mark.spec("O1284")
def test_mark_moves_with_its_channel_to_a_group_of_the_last_release_and_back(former: Release, tmp_path: Path) -> None:
    with jetstream_in(tmp_path) as nats:

        def group(name: str, channel: str) -> ServerProcess:
            options = (*configuration(tmp_path, channel, more=MIRROR), "-cluster_group", name)
            options += ("-clustered", "-cluster_bootstrap", "-cluster_node_id", name)
            options += ("-cluster_log_path", str(tmp_path / f"{name}.log"))
            return ServerProcess(nats_url=nats.url, options=options, monitoring=True)

        app, new, old = Application(nats.url), group("eu", "orders"), group("us", "stock")
        old.fork_host = former.host
        with new, old:
            leave_durable(app)
            move_durable(app)
            for name, recipient in (("us", old), ("eu", new)):
                moved = app.admin("channels", "move", "orders", "--to", name)
                assert moved.status == 0, moved
                assert consumers(recipient) == ["orders/billing"]
