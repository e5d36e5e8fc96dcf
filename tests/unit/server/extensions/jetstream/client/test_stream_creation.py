"""Which stream belongs to a channel."""

import asyncio
from typing import Any

import pytest

from server.extensions.jetstream.client.api import JetStreamError
from server.extensions.jetstream.client.replicas import Replicas
from server.extensions.jetstream.client.stream_creation import Destination


def test_a_stream_belongs_to_the_channel_whose_subject_it_has() -> None:
    replicas = Replicas(1, is_explicit=False)
    ours, other = Destination("ours", "a.b", "js.a.b", replicas), Destination("ours", "a-b", "js.a-b", replicas)
    config: dict[str, Any] = {"name": "a-b", "subjects": ["js.a.*"]}
    assert (ours.owns(config, ""), other.owns(config, "")) == (True, False)
    assert not other.owns(config | {"metadata": {"stan.channel": "a.b"}}, "a-b")
    for edited, bound in (({"metadata": {"stan.channel": "a.b"}}, ""), ({}, "a-b")):  # as after a change of the prefix
        with pytest.raises(JetStreamError, match=r'do not include "js\.a\.b"'):
            ours.owns(config | edited | {"subjects": ["a.b"]}, bound)


@pytest.mark.parametrize("code", [10027, 10047, 10120, 10122])
def test_new_stream_gets_one_replica_if_the_account_tier_for_three_refuses_it(code: int) -> None:
    async def create(num_replicas: int, **_config: object) -> int:
        if num_replicas == 1:
            return num_replicas
        raise JetStreamError("refused", code if num_replicas == 3 else 10120)

    assert asyncio.run(Replicas(1, is_explicit=False, is_external=True).place(create, {})) == 1
