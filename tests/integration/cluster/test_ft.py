"""An FT group of two servers: election of the active server, takeover, and the effect on clients and operators.

The environment variable STREAMING_TEST_TAKEOVERS sets how often the active server is killed under load (default 2).
"""

import asyncio
import os
import signal
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from server.cluster.ft.election import CERTAIN_NS
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import in_process
from tests.support.disks.shares import mounted
from tests.support.monitoring.pages import fetch, page, wait_page
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import free_port
from tests.support.servers.ft_pair import GROUP, FtPair, stand_by
from tests.support.servers.ft_takeovers import partitioned, published, take_over_under_load, told_when_it_wakes
from tests.support.servers.server_process import SIGTERM_STATUS, ServerProcess


@pytest.fixture(scope="module")
def lasting_pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[FtPair]:
    """Run one pair of servers for several tests."""
    with NatsProcess() as nats, FtPair(nats.url, tmp_path_factory.mktemp("shared")) as running:
        yield running
        for server in (running.active, running.standby):
            assert "Traceback" not in server.log, server.log


@pytest.fixture
def pair(lasting_pair: FtPair, request: pytest.FixtureRequest) -> Iterator[FtPair]:
    """Provide an active server and a standby. A test that passes leaves the pair in this state."""
    failed = request.session.testsfailed
    yield lasting_pair
    if request.session.testsfailed != failed:
        lasting_pair.renew()


@pytest.mark.spec("B135", "B410", "O450", "O454", "O455")
def test_standby_takes_over_under_load_after_each_kill(pair: FtPair) -> None:
    """No acked message is lost or reordered, and duplicates are flagged."""
    take_over_under_load(pair)


@pytest.mark.spec("O205", "O316", "O318", "O304")
def test_monitoring_shows_the_active_server_and_the_standby(pair: FtPair) -> None:
    active, standby = (page(f"{one.monitoring_url}/streaming/serverz") for one in (pair.active, pair.standby))
    assert (active["state"], active["cluster_id"]) == ("FT_ACTIVE", "pair")
    assert (standby["state"], standby["cluster_id"], standby["channels"]) == ("FT_STANDBY", "", 0)
    listed = in_process("channels", "ls", "--monitor", pair.standby.monitoring_url)
    assert (listed.status, listed.out, "is an FT standby" in listed.err) == (1, "", True)
    for server, status, figure in ((pair.active, 200, 1), (pair.standby, 204, 0)):
        assert fetch(f"{server.monitoring_url}/streaming/isFTActive").status == status
        wait_page(
            f"{server.monitoring_url}/healthz?leader=1", bool
        )  # a standby hears the active one with its next heartbeat
        metrics = fetch(f"{server.monitoring_url}/metrics").text
        assert next(line for line in metrics.splitlines() if line.startswith("nss_server_active{")).endswith(
            f" {figure}"
        )


@pytest.mark.spec("O454", "O458")
def test_standby_takes_over_when_the_active_server_shuts_down_but_not_during_its_own_shutdown(pair: FtPair) -> None:
    pair.take_over(is_killed=False)
    assert pair.standby.stop() == SIGTERM_STATUS
    assert "Server is active" not in pair.standby.log.rpartition("Starting in standby mode")[2]
    stand_by(pair.standby)


@pytest.mark.spec("O452", "O455")
def test_standby_does_not_take_over_from_a_hung_server_until_it_is_killed(pair: FtPair) -> None:
    """The hung server still holds the store lock, and stays active if it resumes."""
    hanging, standby = pair.active, pair.standby
    for is_killed in (False, True):
        mark = standby.mark()
        os.kill(hanging.pid, signal.SIGSTOP)
        standby.wait_for_log("ft: unable to get store lock at this time, going back to standby", since=mark)
        if not is_killed:
            os.kill(hanging.pid, signal.SIGCONT)
            assert page(f"{hanging.monitoring_url}/streaming/serverz")["state"] == "FT_ACTIVE"
    pair.take_over()


def wait_written(server: ServerProcess) -> None:
    """Wait until all applied entries are also in the store's file."""

    def index(name: str) -> str:
        return fetch(f"{server.monitoring_url}/metrics").text.partition(f"\n{name} ")[2].split()[0]

    while index("stan_store_durable_index") != index("stan_raft_applied_index"):
        time.sleep(0.01)


@pytest.mark.spec("O455", "O456")
def test_hung_server_that_lost_the_store_lock_exits_when_it_resumes(pair: FtPair) -> None:
    """The standby has taken over meanwhile, and none of the messages that it stored is lost."""
    url = pair.active.url
    expected = asyncio.run(published(url, b"before", "pair"))
    wait_written(pair.active)  # on one machine, an open transaction would block the other server
    os.kill(pair.active.pid, signal.SIGSTOP)
    stopped_ns = time.monotonic_ns()
    for lock in ("store.lock", "journal/lock"):  # as when a file server gives them to another machine
        (pair.active.directory / lock).unlink()
    pair.standby.wait_ready()
    while time.monotonic_ns() < stopped_ns + CERTAIN_NS:  # no file server does it sooner
        expected.append(b"%d" % time.monotonic_ns())
        assert asyncio.run(published(url, expected[-1], "pair")) == expected
        time.sleep(0.2)
    assert asyncio.run(told_when_it_wakes(pair.active, url)) == [""]
    assert "[FTL] STREAM: " in pair.active.log
    pair.active, pair.standby = pair.standby, pair.active
    stand_by(pair.standby)
    pair.take_over()
    expected.append(b"behind")
    assert asyncio.run(published(url, expected[-1], "pair")) == expected


@pytest.mark.spec("O451")
def test_server_exits_when_it_opens_an_unusable_store(pair: FtPair) -> None:
    ServerProcess.kill(pair.standby)
    stranger = ServerProcess(
        directory=pair.active.directory,
        nats_url=pair.active.url,
        cluster_id="other",
        options=("--ft_group", GROUP),
    )
    stand_by(stranger)
    pair.active.kill()
    assert stranger.wait_end() == 1
    assert '[FTL] STREAM: cluster ID "other" does not match recovered value of "pair"' in stranger.log
    pair.active.start()
    stand_by(pair.standby)


@pytest.mark.spec("O460")
def test_takeover_on_a_shared_directory_keeps_all_messages(tmp_path: Path) -> None:
    """Two FUSE mounts of one directory stand in for two machines with separate caches."""
    (tmp_path / "disk").mkdir()
    with (
        mounted(tmp_path / "disk", tmp_path / "one") as one,
        mounted(tmp_path / "disk", tmp_path / "other") as other,
        NatsProcess() as nats,
        FtPair(nats.url, one, other) as pair,
    ):
        expected: list[bytes] = []
        for number in range(3):
            expected.append(b"%d" % number)
            assert asyncio.run(published(nats.url, expected[-1], "pair")) == expected
            pair.take_over(is_killed=number != 1)
        assert f'"{pair.active.directory}" is on a network file system (fuse)' in pair.active.log


@pytest.mark.spec("O460")
def test_status_fails_if_the_standby_has_another_directory(tmp_path: Path) -> None:
    with NatsProcess() as nats, FtPair(nats.url, tmp_path / "shared", tmp_path / "mistyped") as pair:
        pair.standby.wait_for_log("this store is not the one")
        urls = ("--monitor", pair.active.monitoring_url, "--monitor", pair.standby.monitoring_url)
        result = in_process("status", "--fail-on-error", *urls)
    assert (result.status, "this standby cannot take over" in result.out + result.err) == (1, True), result


@pytest.mark.spec("O450", "O467")
def test_both_partitions_accept_publishes_after_a_failover_in_one(tmp_path: Path) -> None:
    """With partitioning, each set of channels has its own active and standby server."""
    with NatsProcess() as nats, ExitStack() as pairs:
        groups = [
            pairs.enter_context(
                FtPair(nats.url, tmp_path / name, options=(*partitioned(tmp_path, name), "--ft_group", name))
            )
            for name in ("orders", "bills")
        ]
        for is_killed in (True, False):
            groups[0].take_over(is_killed=is_killed)
            assert asyncio.run(acked(nats.url, "orders", "bills")) == ["", ""]


async def acked(url: str, *channels: str) -> list[str]:
    """Publish to each of the channels and return the errors."""
    async with await RawClient.connect(url, "publisher", cluster_id="pair") as client:
        return [(await client.publish(channel, b"x")).error for channel in channels]


@pytest.mark.spec("O275", "O461")
def test_standby_with_its_own_embedded_nats_server_takes_over_with_all_messages(tmp_path: Path) -> None:
    """The embedded NATS servers of the active server and the standby are connected by routes."""
    ports = [free_port() for _ in range(2)]
    servers = [
        ServerProcess(
            directory=tmp_path / "data",
            options=("-ft_group", GROUP, "-cluster", f"nats://127.0.0.1:{own}", "-routes", f"nats://127.0.0.1:{other}"),
        )
        for own, other in (ports, ports[::-1])
    ]
    killed, other = servers
    try:
        killed.start()
        stand_by(other)
        for server, data in ((killed, b"before"), (other, b"after")):
            if server is other:
                assert "unable to get store lock" not in other.log
                killed.kill()
                other.wait_ready()
            assert asyncio.run(published(server.url, data)) == [b"before", b"after"][: 1 + (server is other)]
    finally:
        for server in servers:
            server.kill()


@pytest.mark.spec("O456")
@pytest.mark.parametrize("is_later_cut_off", [True, False])
def test_later_of_two_active_servers_exits_when_a_network_partition_heals(
    tmp_path: Path, *, is_later_cut_off: bool
) -> None:
    """The servers use separate directories, so the store lock does not prevent both from becoming active."""
    route = free_port()
    with (
        NatsProcess(options=("--cluster", f"nats://127.0.0.1:{route}", "--cluster_name", "n")) as main,
        NatsProcess() as cut_off,
    ):
        places = (main, cut_off) if is_later_cut_off else (cut_off, main)
        earlier, later = (
            ServerProcess(directory=tmp_path / name, nats_url=nats.url, options=("--ft_group", GROUP))
            for name, nats in zip(("a", "b"), places, strict=True)
        )
        earlier.start()
        later.start()
        cut_off.stop()
        cut_off.options = (
            *("--cluster", f"nats://127.0.0.1:{free_port()}", "--cluster_name", "n"),
            *("--routes", f"nats://127.0.0.1:{route}"),
        )
        cut_off.start()
        assert later.wait_end() == 1
        end = later.log.rstrip().splitlines()[-1]
        assert "[FTL] STREAM: ft: serverID" in end
        assert end.endswith("claims to be active, aborting")
        assert earlier.stop() == SIGTERM_STATUS
