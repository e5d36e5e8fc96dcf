"""The healer of a server without other members, on a real store."""

import asyncio
from random import Random
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import pytest_asyncio

from server.node.repair.healer import Healer
from server.node.repair.healing import HealingStage
from store.entries import block
from store.entries.operations import Expire
from store.errors import StoreError
from store.files.volume import Volume
from store.lmdb.reading.check import check_file
from tests.unit.store.builders import messages
from tests.unit.store.damaged_pair import COUNT, Pair

pytestmark = pytest.mark.asyncio


@pytest.fixture(params=["count", "first page"])
def pair(request, tmp_path):
    pair = Pair(tmp_path)
    if request.param == "count":
        pair.damage(21, COUNT + 2)  # the block now claims messages that no removal reaches
    else:
        pair.damage(21, None, page=Random(1).randbytes(4096))
    yield pair
    pair.store.close()


@pytest_asyncio.fixture
async def healer(pair, tmp_path, monkeypatch):
    monkeypatch.setattr("server.node.repair.healer.ROUND_S", 0.001)
    monkeypatch.setattr("server.storage.damage.scrubbing.PAUSE_MAX_S", 0)
    data = SimpleNamespace(store=pair.store, writer=None, directory=tmp_path, was_rebuilt=False, has_crashed=False)
    options = SimpleNamespace(store="FILE", file=SimpleNamespace(scrub_interval_ns=0, compress=False))
    gauge = SimpleNamespace(reading=SimpleNamespace(volumes={data.directory: Volume(2**30, 2**29)}))
    healer = Healer(
        data,
        options,
        Mock(spec=["discard_snapshot"]),
        None,
        Mock(spec=[]),
        pair.host.fatal.append,
        gauge,
        refuse_publishes=Mock(),
        facts=dict,
    )
    healer.start()
    yield healer
    await healer.stop()
    await healer.scrubber.close()


async def until(pair, condition):
    async with asyncio.timeout(30):
        while not condition():
            pair.host.run_ready()
            assert not pair.host.fatal
            await asyncio.sleep(0.001)


async def reach(pair, healer, stage):
    await until(pair, lambda: healer.state.stage is stage)


@pytest.mark.spec("O960")
async def test_damage_that_a_removal_finds_is_reported_until_a_purge_passes_it(pair, healer):
    pair.apply(Expire(1, 25))
    await reach(pair, healer, HealingStage.WAITING)
    assert healer.damage.startswith('messages 21 to 30 of channel "foo" are damaged')
    pair.apply(Expire(1, 31))
    await reach(pair, healer, HealingStage.INTACT)
    assert healer.damage == ""
    await healer.stop()
    pair.store.close()
    assert check_file(pair.file).state.channels["foo"].total_bytes == pair.expected.total_bytes


@pytest.mark.spec("O913")
async def test_store_that_cannot_be_scrubbed_is_reported_and_does_not_block_the_healer(pair, healer, monkeypatch):
    monkeypatch.setattr(pair.store.maintenance, "scrub", Mock(side_effect=StoreError("another layout")))
    pair.apply(Expire(1, 25))
    await reach(pair, healer, HealingStage.WAITING)
    pair.apply(Expire(1, 31))
    await reach(pair, healer, HealingStage.INTACT)
    assert healer.status().error == "another layout"


@pytest.mark.spec("O911")
async def test_messages_are_repaired_even_if_no_member_has_their_whole_block(pair, healer, monkeypatch):
    """The other members lack 24 and 25."""

    async def fetch(_channel_id, seq, _last):
        return b"" if seq in (24, 25) else block.encode(messages(seq, 1, size=1002))

    monkeypatch.setattr(healer, "_link", SimpleNamespace(fetch=fetch))
    monkeypatch.setattr(Healer, "_can_replace", False)
    pair.apply(Expire(1, 22))
    await until(pair, lambda: healer.damage == 'messages 24 to 25 of channel "foo" are missing')
    assert pair.store.reads.read_messages(pair.channel, 26, 5, 10_000) == (26, messages(26, 5, size=1002))
