"""Checks that a real JetStream describes its consumers as the rules in `consumer_checks` expect."""

from pathlib import Path
from typing import Any

import pytest

from server.extensions.jetstream.client.api import JetStream, stream_info
from server.extensions.jetstream.consumers.checks import count_dropped, skipping_setting
from server.nats.dial import Security
from server.nats.link import Link
from store.entries.operations import MoveMark
from tests.support.network.nats_process import NatsProcess
from tests.support.network.raw_nats import RawNats

MARK = MoveMark("S", "d", stream_seq=2, offset=0, stream_time_ns=0, accepted_to=0, keeps_jobs=False)


@pytest.mark.asyncio
@pytest.mark.spec("O1298")
async def test_losses_and_later_starts_show_in_the_consumer_info(tmp_path: Path) -> None:
    with NatsProcess(configuration=f'jetstream {{ store_dir: "{tmp_path}" }}') as nats:
        link = Link(name="test", servers=(nats.url,), security=Security(), follows_announced=False, on_closed=None)
        await link.connect()
        jetstream = JetStream(link)

        async def create(name: str, **settings: object) -> Any:
            config = {"durable_name": name, "ack_policy": "explicit", **settings}
            return await jetstream.request(f"CONSUMER.CREATE.S.{name}", stream_name="S", config=config)

        try:
            await jetstream.request("STREAM.CREATE.S", name="S", subjects=["s"], max_msgs=3)
            await create("d", deliver_policy="by_start_sequence", opt_start_seq=2)
            async with await RawNats.connect(nats.url) as client:
                for _ in range(8):
                    await client.request("s", b"data")

            stream = await stream_info(jetstream, "S")
            behind = await jetstream.request("CONSUMER.INFO.S.d")
            assert count_dropped(behind, None, stream) == 4
            assert skipping_setting(behind, stream, MARK, "s") == ""
            late = await create("late", deliver_policy="new")
            assert skipping_setting(late, stream, MARK, "s") == 'the deliver policy "new"'

            await jetstream.request("STREAM.PURGE.S")
            stream = await stream_info(jetstream, "S")
            assert count_dropped(await jetstream.request("CONSUMER.INFO.S.d"), behind, stream) == 7
        finally:
            await link.close()
