"""Tests sources and mirrors whose subjects are in a stream that has several."""

import asyncio
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.clients.jetstream import TIMEOUT_S, Application, configure, jetstream_at, jetstream_in, trouble
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST, free_port
from tests.support.network.raw_nats import NoRespondersError, RawNats
from tests.support.servers.server_process import ServerProcess


@pytest.mark.spec("O745", "O746")
def test_sources_select_their_subjects_from_one_stream(tmp_path: Path) -> None:
    """A restart adds, corrects, changes and removes subjects, and every source keeps its position."""
    conf = tmp_path / "stan.conf"
    sources = ["o.a=O", "o.b=O/o.b", "all=O/>", "typo=O/p.a", "changed=O/*.a", "removed=O/o.a", "one=js"]
    options = (*configure(conf, sources), "-st", "FILE", "--dir", str(tmp_path / "data"))
    with jetstream_in(tmp_path) as nats:
        app = Application(nats.url)

        def write(*texts: str) -> None:
            for text in texts:
                app.write(f"o.{text[0]}", text)

        app.api("STREAM.CREATE.O", name="O", subjects=["o.*"])
        app.create("js")
        write("a1", "b2", "a3", "c" * (2**20 - 20))
        with ServerProcess(nats_url=nats.url, options=options) as server:
            assert app.copied("o.a", 4) == app.copied("all", 4) == (["a1", "b2", "a3"], [[4, 4]])
            assert app.copied("o.b", 4) == (["b2"], [])
            assert app.copied("changed", 4) == app.copied("removed", 4) == (["a1", "a3"], [])
            trouble(app, "typo", 'subject "p.a" matches none of the stream\'s subjects, which are "o.*"')
            assert (app.settled("o.b", 4)["subject"], "subject" in app.settled("one", 0)) == ("o.b", False)
            server.wait_for_log('set its source to "o.a=O/o.a"')
            assert server.log.count("set its source to") == 1
            app.api("STREAM.UPDATE.js", name="js", subjects=["js", "more"])
            app.statuses()
            server.wait_for_log('set its source to "one=js/SUBJECT"')
        write("b5", "a6", "b7", "c8")
        for seq in (4, 5):
            app.api("STREAM.MSG.DELETE.O", seq=seq)
        app.api("STREAM.UPDATE.O", name="O", subjects=["o.a", "o.c"])  # it still has messages of o.b
        configure(conf, ["o.a=O/o.a", "o.b=O/o.b", "typo=O/o.a", "changed=O/o.b", "removed=O"])
        with ServerProcess(nats_url=nats.url, options=options):
            assert app.copied("o.a", 8) == (["a1", "b2", "a3", "a6"], [[4, 5]])
            assert app.copied("o.b", 8) == (["b2", "b7"], [[5, 5]])
            assert app.copied("typo", 8) == (["a1", "a3", "a6"], [])
            assert app.copied("changed", 8) == (["a1", "a3", "b7"], [[5, 5]])
            assert app.copied("removed", 8) == (["a1", "a3", "a6", "b7", "c8"], [[5, 5]])
            done = app.admin("jetstream", "status")
            assert (done.status, "from O/o.b" in done.out, "other subjects" in done.err) == (0, True, True), done


@pytest.mark.spec("O724")
def test_mirror_is_not_advised_to_use_a_stream_with_other_subjects(tmp_path: Path) -> None:
    """The server does not start if `streams` names one stream for two channels."""
    options = configure(tmp_path / "stan.conf", [], jetstream='mirror: ["o.*", "bills"]')
    with jetstream_in(tmp_path) as nats, ServerProcess(nats_url=nats.url, options=options):
        app = Application(nats.url)
        app.api("STREAM.CREATE.O", name="O", subjects=["o.*"])
        app.api("STREAM.CREATE.B", name="B", subjects=["bills"])
        for channel in ("o.a", "bills"):
            app.publish(channel, "1")
            trouble(app, channel, "set jetstream.prefix")
        advised = [name for name, row in app.statuses().items() if "jetstream.streams" in row["trouble"]]
        assert advised == ["bills"]


@pytest.mark.spec("O1303")
@pytest.mark.asyncio
@pytest.mark.parametrize("prefix", ["", 'prefix: ""'], ids=["default", "explicit"])
async def test_no_stream_is_created_on_a_subject_that_core_nats_clients_use(tmp_path: Path, prefix: str) -> None:
    """Neither a wildcard nor a subscription in another account counts. The server has no public monitoring port."""
    conf = tmp_path / "stan.conf"
    options = configure(conf, [], jetstream=f'mirror: ["o.*"]\n{prefix}')
    accounts = "A { jetstream: enabled, users: [{ user: a, password: a }] }, B { users: [{ user: b, password: b }] }"
    conf.write_text(f"{conf.read_text()}\naccounts {{ {accounts} }}\nno_auth_user: a")
    with ServerProcess(options=options) as server:
        app = Application(server.url)
        async with (
            await RawNats.connect(server.url) as core,
            jetstream_at(server.url.replace("//", "//b:b@")) as other,
        ):
            sid = core.subscribe("o.used", lambda _message: None)
            core.subscribe("o.*", lambda _message: None)
            other.link.listen_to_reads("o.free", lambda _received: None)
            await asyncio.gather(core.flush(), other.link.connection.barrier())
            for channel in ("o.used", "o.free"):
                await asyncio.to_thread(app.publish, channel, "1")
            await asyncio.to_thread(app.settled, "o.free", 1)

            if not prefix:
                await asyncio.to_thread(trouble, app, "o.used", 'subscribes to "o.used", and a stream on that subject')
                assert (await asyncio.to_thread(app.api, "STREAM.NAMES"))["streams"] == ["o-free"]
                core.unsubscribe(sid)
            await asyncio.to_thread(app.settled, "o.used", 1)


async def wait_for_hub(client: RawNats) -> None:
    """Wait until a leaf node's client gets an answer from the hub, which then knows its earlier subscriptions."""
    async with asyncio.timeout(TIMEOUT_S):
        while True:
            with suppress(NoRespondersError):
                await client.request("$JS.hub.API.INFO")
                return
            await asyncio.sleep(0.05)


@pytest.mark.spec("O1303")
@pytest.mark.asyncio
async def test_external_nats_is_checked_for_core_subscribers_on_its_other_servers(tmp_path: Path) -> None:
    """A subject to which the server may not publish cannot be checked, and gets no stream either."""
    port = free_port()
    users = 'authorization { users: [{ user: a, password: a, permissions { publish { deny: "denied" } } }] }'
    options = configure(tmp_path / "stan.conf", [], jetstream='mirror: ["*"]')
    jetstream = f'jetstream {{ store_dir: "{tmp_path}/js", domain: hub }}\nleafnodes {{ listen: "{HOST}:{port}" }}'
    with (
        NatsProcess(configuration=f"{jetstream}\n{users}\nno_auth_user: a") as hub,
        NatsProcess(configuration=f'leafnodes {{ remotes: [{{ url: "nats://a:a@{HOST}:{port}" }}] }}') as leaf,
        ServerProcess(nats_url=hub.url, options=options),
    ):
        app, received = Application(hub.url), []
        async with await RawNats.connect(leaf.url) as core:
            await wait_for_hub(core)
            core.subscribe("used", received.append)
            await wait_for_hub(core)
            for channel in ("used", "denied"):
                await asyncio.to_thread(app.publish, channel, "1")

            await asyncio.to_thread(trouble, app, "used", 'subscribes to "used"')
            await asyncio.to_thread(trouble, app, "denied", "NATS does not answer a trace")
            await core.flush()
            assert (received, (await asyncio.to_thread(app.api, "STREAM.NAMES"))["streams"]) == ([], None)
            core.subscribe("*", lambda _message: None)
            await wait_for_hub(core)
            await asyncio.to_thread(app.publish, "free", "1")
            await asyncio.to_thread(app.settled, "free", 1)


@pytest.mark.spec("O1641")
def test_mirror_warns_of_an_interest_stream(tmp_path: Path) -> None:
    """The stream's own subscription is not mistaken for that of a core NATS client."""
    with ServerProcess(options=configure(tmp_path / "stan.conf", [], jetstream='mirror: ["a", "b"]')) as server:
        app = Application(server.url)
        app.create("a", retention="interest")
        app.api("STREAM.CREATE.B", name="B", subjects=["b"])
        for channel in ("a", "b"):
            app.publish(channel, "1")
        assert 'retention is "interest"' in app.settled("a", 1)["warning"]
        trouble(app, "b", "name it in jetstream.streams")
        assert server.log.count('retention is "interest"') == 1


def test_lone_node_of_a_jetstream_cluster_is_told_why_its_mirror_waits(tmp_path: Path) -> None:
    conf, route = tmp_path / "stan.conf", f"{HOST}:{free_port()}"
    options = configure(conf, [], jetstream='mirror: ["a"]')
    conf.write_text(
        f'{conf.read_text()}\nserver_name: one\ncluster {{ listen: "{route}", routes: ["nats://{route}"] }}'
    )
    with ServerProcess(options=options) as server:
        Application(server.url).publish("a", "1")
        server.wait_for_log("A JetStream cluster needs a second server")
