"""The copy buttons in the console's list of problems."""

from dataclasses import replace

import pytest

from server.monitoring.status.findings import HeldBack, Stuck
from server.monitoring.status.problems.consumers import of_backlogs
from server.monitoring.status.problems.problem import Problem
from store.machine.state import State
from tests.integration.monitoring.console_harness import serving
from tests.support.monitoring import browser
from tests.support.monitoring.browser import Browser

pytestmark = [pytest.mark.skipif(browser.PROGRAM is None, reason="Chromium is not installed"), pytest.mark.asyncio]

NAME = "a`touch${IFS}made;--cluster=c`  messages skip 'é'"

COPIED = """[...problems.querySelectorAll('.command button')].map((one) => (one.click(), `${getSelection()}`))"""


@pytest.mark.spec("O855")
async def test_copy_buttons_hold_only_the_commands_that_the_server_has_built(monkeypatch):
    backlogs = [
        HeldBack(NAME, consumer=NAME, holder="moved", ack_subject=f"$JS.ACK.{NAME}"),
        Stuck("it's  two spaces é", consumer=NAME, consumer_id=1),
    ]
    held, stuck = of_backlogs(backlogs, ["--cluster=c"])
    long_command = f"Run `stan-admin jetstream move-publishers '{'x' * 45}'\"'\"'{'y' * 20}'`"
    forged = replace(stuck, text=long_command, advice=NAME, commands=[])
    listed: list[Problem] = [held, stuck, forged]
    monkeypatch.setattr("server.monitoring.status.view.find_problems", lambda _facts: (listed, 0))

    async with serving(State()) as url, Browser() as chromium:
        page = await chromium.open(url, width=360)
        await page.until("problems.querySelectorAll('li').length", lambda count: count == 3)
        (terminate,), (skip,) = held.commands, stuck.commands
        assert await page.run(COPIED) == [terminate, skip]

        links = await page.run("[...problems.querySelectorAll('li a')].map((one) => one.textContent)")
        assert links == ["Show channel", "Show message", "Show consumer"]
        assert await page.run("problems.querySelector('li:last-child .text').textContent") == long_command
        assert page.complaints == []
