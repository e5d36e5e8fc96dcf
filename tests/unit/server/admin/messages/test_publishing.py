"""Which publishes `messages publish` repeats, and what it reports after a failure."""

from unittest.mock import AsyncMock

import pytest

from server.admin.messages.lines import ListedMessage, Place
from server.admin.messages.publishing import OrderedPublisher
from server.client.errors import ClientError
from server.errors import ServerError
from server.protocol import responses
from tests.support.commands.admin_process import in_process

MESSAGE = ListedMessage(Place(3, 8), b"x", "")


@pytest.mark.spec("O997")
@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("error", "is_uncertain"),
    [
        (responses.LOW_DISK_SPACE, False),
        (responses.INVALID_PUBLISH, False),
        (responses.ACK_TIMEOUT, True),
        (responses.NOT_LEADER, True),
        (responses.OUTCOME_UNKNOWN, True),
    ],
)
async def test_failed_publish_is_reported_and_not_repeated(error, is_uncertain):
    copy = OrderedPublisher("foo", Place(2, 7))
    with pytest.raises(ServerError, match=rf"line 3 \(sequence 8\): {error}"):
        await copy.add(MESSAGE, AsyncMock(side_effect=[ClientError(error), None]))
    assert copy.advice().endswith("--resume-after 2:7")
    assert ("--resume-after 3:8" in copy.advice()) == is_uncertain


@pytest.mark.asyncio
async def test_full_channel_and_gap_are_reported_once(capsys):
    copy, full = OrderedPublisher("foo", Place(2, 5)), ClientError(responses.FULL_CHANNEL)
    await copy.add(MESSAGE, AsyncMock(side_effect=[full, full, None]))
    assert (copy.count, copy.confirmed, copy.uncertain) == (1, MESSAGE.place, None)
    assert capsys.readouterr().err.splitlines() == [
        "stan-admin: the input has gaps: line 3 (sequence 8) follows sequence 5",
        'stan-admin: channel "foo" is full at line 3 (sequence 8): waiting for its consumers',
    ]


def test_dry_run_counts_the_input_and_bad_arguments_are_explained(tmp_path):
    path = tmp_path / "messages.json"
    command = ("messages", "publish", "foo", str(path), "--dry-run")
    assert "No such file" in in_process(*command).err
    path.write_text('{"encoding": "text", "data": ""}')
    assert in_process(*command, "--json").document == {"published": 1, "dry_run": True}
    assert "pass the target's NATS URL" in in_process(*command, STAN_SERVER="local://").err
    assert "--resume-after cannot be '1:'" in in_process(*command, "--resume-after", "1:").err
