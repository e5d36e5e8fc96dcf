"""How a command runs and reports many items."""

import asyncio
import json

import pytest
import typer

from server.admin.access.retries import UnknownOutcomeError
from server.admin.jetstream.batches import SKIPPED, ItemBatch, Outcome, Subject
from server.errors import Cause
from server.protocol.error_codes import RefusedError

pytestmark = pytest.mark.spec("O1360")


async def work(name):
    if name == "refused":
        raise RefusedError("no\x1b", "refused")
    if name == "silent":
        raise UnknownOutcomeError("no reply")
    if name == "other":
        return Outcome(SKIPPED, "not needed")
    return Outcome("moved", "fine", {"next": 1}, notes=("bind to it",))


def run(batch, *names):
    asyncio.run(batch.run(names, Subject.channel, work))
    try:
        batch.finish()
    except typer.Exit as end:
        return end.exit_code
    return 0


def test_json_shows_the_cause_of_a_refusal():
    assert Outcome.of_error(RefusedError("no", "refused", Cause.SETTING)).fields == {"cause": "setting"}


def test_failures_stop_no_other_item_and_a_note_is_printed_once(capsys):
    assert run(ItemBatch(as_json=False), "refused", "a", "silent", "other", "b") == 1
    out, err = capsys.readouterr()
    assert out.splitlines() == [
        "refused: refused: no\\x1b",
        "a: moved, fine [1]",
        "silent: unconfirmed: outcome unknown, the change may have been made: no reply. Run the command again",
        "other: skipped: not needed",
        "b: moved, fine [1]",
        "2 moved, 1 skipped, 1 refused, 1 unconfirmed",
    ]
    assert err == "stan-admin: [1] bind to it\n"


def test_skipped_item_is_not_a_failure():
    assert run(ItemBatch(as_json=False), "a", "other") == 0


def test_json_is_one_sorted_list_and_failures_are_also_on_stderr(capsys):
    assert run(ItemBatch(as_json=True, dry_run=True), "refused", "other", "a") == 1
    out, err = capsys.readouterr()
    assert json.loads(out) == [
        {"channel": "a", "result": "moved", "next": 1, "dry_run": True},
        {"channel": "other", "result": "skipped", "reason": "not needed", "dry_run": True},
        {"channel": "refused", "result": "refused", "error": "no\x1b", "dry_run": True},
    ]
    assert "refused: refused: no" in err


def test_items_run_concurrently_up_to_the_limit_and_keep_their_order():
    running, counts = set(), []

    async def overlap(name):
        running.add(name)
        counts.append(len(running))
        for _ in range(10 - int(name)):
            await asyncio.sleep(0)
        running.remove(name)
        return name

    names = list("0123456789")
    assert asyncio.run(ItemBatch(as_json=False).run(names, Subject.channel, overlap, limit=3)) == names
    assert max(counts) == 3
