"""The options that `move-durable` refuses before it connects, and how it polls a server."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from server.admin.jetstream.move_requests import request_to_end
from server.protocol.data_requests import ComparisonProgress, ConsumerInfo, MoveDurable
from tests.support.commands.admin_process import in_process


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("d --back --adopt --accept-loss", "--back cannot be combined with --accept-loss or --adopt"),
        ("d --force", "--force needs --back"),
        ("d --adopt --replace", "mutually exclusive"),
        ("d --deliver-group q", "--deliver-group needs --deliver-subject"),
    ],
)
def test_contradictory_options_are_refused(monkeypatch, words, error):
    monkeypatch.setattr("server.admin.jetstream.move_durable.run_linked", lambda *_: pytest.fail("it connects"))
    done = in_process("jetstream", "move-durable", "orders", *words.split())
    assert (done.status, error in done.err) == (1, True), done


@pytest.mark.spec("O1361")
@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("d --back --consumer c", "omit --consumer"),
        ("--client me", "--client and --group need DURABLE"),
        ("d --client me --group g", "mutually exclusive"),
    ],
)
def test_options_for_one_durable_are_refused_with_a_pattern(monkeypatch, words, error):
    monkeypatch.setattr("server.admin.jetstream.move_many.run_linked", lambda *_: pytest.fail("it connects"))
    done = in_process("jetstream", "move-durable", "orders.*", *words.split())
    assert (done.status, error in done.err) == (1, True), done


def test_request_is_repeated_until_it_has_a_result_and_its_progress_is_printed(capsys):
    result = ConsumerInfo(consumer="d", stream="orders", next=1)
    data = SimpleNamespace(request=AsyncMock(side_effect=[None, ComparisonProgress(done=1024, total=500_000), result]))
    assert asyncio.run(request_to_end(data, MoveDurable(channel="orders", id=1), None)) == result
    assert capsys.readouterr().err == "stan-admin: compared 1,024 of 500,000 messages with the stream\n"
