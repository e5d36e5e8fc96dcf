"""The last release opens this one's data until a durable is moved, and never drops the mark of a moved durable."""

import asyncio
from pathlib import Path

import pytest

from tests.support.clients.jetstream import Application, jetstream_in
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import in_process
from tests.support.servers.cluster_groups import configuration
from tests.support.servers.releases import Release, admin_of, assert_refuses_store, former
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


@pytest.mark.spec("O693", "O701", "O1280")
@pytest.mark.parametrize("store", ["FILE", "SQL"])
def test_rollback_works_until_a_durable_is_moved(former: Release, tmp_path: Path, store: StoreType) -> None:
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
        if store == "FILE":
            assert_refuses_store(former, server)
            assert_refuses_backup(former, server, tmp_path)
        else:
            server.stop()
            server.fork_host = former.host
            server.spawn()
            server.wait_for_log("Failed to start: sql: unsupported version: 7")
            assert server.wait_end() == 1

        restart(server, None)
        assert consumers(server) == ["orders/billing"]


def assert_refuses_backup(release: Release, server: ServerProcess, directory: Path) -> None:
    restart(server, None)
    backup, target = directory / "backup", directory / "restored"
    made = in_process("backup", "--dir", str(server.directory), str(backup))
    assert made.status == 0, made

    restored = admin_of(release, "restore", str(backup), "--dir", str(target))
    assert restored.status == 1, restored
    assert "the feature set of store" in restored.err
    assert not list(target.rglob("data.mdb"))


@pytest.mark.spec("O1284")
def test_channel_with_a_moved_durable_moves_only_to_an_upgraded_group(former: Release, tmp_path: Path) -> None:
    """The recipient has one node, because the last release then accepts any feature level."""
    with jetstream_in(tmp_path) as nats:

        def group(name: str, channel: str) -> ServerProcess:
            options = (*configuration(tmp_path, channel, more=MIRROR), "-cluster_group", name)
            options += ("-clustered", "-cluster_bootstrap", "-cluster_node_id", name)
            options += ("-cluster_log_path", str(tmp_path / f"{name}.log"))
            return ServerProcess(nats_url=nats.url, options=options, monitoring=True)

        app, donor, recipient = Application(nats.url), group("eu", "orders"), group("us", "stock")
        recipient.fork_host = former.host
        with donor, recipient:
            leave_durable(app)
            move_durable(app)
            refused = app.admin("channels", "move", "orders", "--to", "us")
            assert refused.status == 1, refused
            assert "its moved durables or publishers need feature level 7" in refused.err
            assert app.publish("orders", "second") == ""

            restart(recipient, None)
            moved = app.admin("channels", "move", "orders", "--to", "us")
            assert moved.status == 0, moved
            assert consumers(recipient) == ["orders/billing"]
