"""Tests an FT group of two servers that share a database."""

import asyncio
import os
import signal
from pathlib import Path

import pytest

from tests.support.network.nats_process import NatsProcess
from tests.support.servers.ft_pair import FtPair
from tests.support.servers.ft_takeovers import CHANNEL, partitioned, published, take_over_under_load, told_when_it_wakes
from tests.support.stores.databases import DRIVERS, created


@pytest.mark.spec("O450", "O454", "O467", "O566")
@pytest.mark.parametrize("driver", DRIVERS)
def test_standby_on_a_shared_database_takes_over_with_all_messages(driver: str, tmp_path: Path) -> None:
    """The active server is killed, stopped or paused. A paused one exits when it resumes."""
    options = ("--sql_driver", driver, "--sql_source", created(driver), *partitioned(tmp_path, CHANNEL))
    with NatsProcess() as nats, FtPair(nats.url, options=options) as pair:
        take_over_under_load(pair)
        expected = asyncio.run(published(nats.url, b"behind", "pair"))
        pair.take_over(is_killed=False)
        os.kill(pair.active.pid, signal.SIGSTOP)
        pair.standby.wait_ready()
        assert asyncio.run(told_when_it_wakes(pair.active, nats.url)) == [""]
        assert "[FTL] STREAM: " in pair.active.log
        assert asyncio.run(published(nats.url, b"last", "pair")) == [*expected, b"last"]
