"""Provides nodes that copy messages from each other."""

import pytest_asyncio

from tests.unit.server.cluster.catch_up.sites import SIZE, Site
from tests.unit.store.builders import SETUP, fill


@pytest_asyncio.fixture
async def site(tmp_path, monkeypatch):
    """Provide a function that opens a store with that many messages. A reply has one block."""
    for name, value in {
        "supplier.REPLY_BYTES": 4000,
        "calls.WINDOW": 1,
        "calls.POLL_S": 0.02,
        "copier.RETRY_S": 0.005,
        "copier.RETRY_MAX_S": 0.02,
    }.items():
        monkeypatch.setattr(f"server.cluster.catch_up.{name}", value)
    monkeypatch.setattr("store.persistence.writer.WRITE_PAUSE_S", 0)
    sites = {}

    def make(message_count=0, *, size=SIZE, **options):
        made = Site(tmp_path / f"n{len(sites)}", sites, **options)
        if message_count:
            made.apply(*SETUP)
            fill(made.store, message_count, per_block=5, size=size)
        return made

    yield make
    for made in sites.values():
        made.close()
