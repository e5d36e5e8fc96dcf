"""Which stream belongs to a channel."""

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
