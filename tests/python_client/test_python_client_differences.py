"""Runs the same programs under asyncio-nats-streaming and under the client in clients/python, and compares the results.

Both run on Python 3.9, the last version on which asyncio-nats-streaming works unmodified.
"""

import json
import os
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from tests.support.clients.builds import STAN_CLIENT, ToolMissingError, python_39_client
from tests.support.servers.server_process import ServerProcess

TIMEOUT_S = 120
TIMEOUT = "TimeoutError"
REQUEST_TIMEOUT = "ErrTimeout TimeoutError"

DIFFERENCES: dict[str, dict[str, tuple[object, object]]] = {
    "`loop=` and `io_loop=` in calls to NATS and asyncio": {"loop_argument": ("ok", "TypeError")},
    "`subscribe`, `unsubscribe` or a subscription's `close` times out": {
        "durable_after_subscribe_timeout": (
            [REQUEST_TIMEOUT, "StanError: stan: duplicate durable registration"],
            [REQUEST_TIMEOUT, "ok"],
        ),
        "queue_group_after_subscribe_timeout": (False, True),
    },
    "no acknowledgement before `ack_wait` or `close`": {
        "publish_and_close": ([[], 4], [["", "", ""], 4]),
        "ack_handler_without_ack": (
            [],
            [
                "stan: publish ack timeout",
                "stan: connection closed before the acknowledgement arrived: the message may have been stored",
            ],
        ),
    },
    "`ack_handler` raises, or `cb` without `error_cb`": {
        "callback_fails": (
            [],
            ["ack_handler raised an exception", "the callback failed for a message on channel CHANNEL"],
        )
    },
    "a callback closes its own subscription or client": {"callback_unsubscribes": (["cancelled"], ["returned"])},
    "calls on a closed or lost client": {
        "calls_after_close": (
            ["AttributeError", "StanError: stan: unknown clientID"],
            ["StanError: stan: not connected", "ok"],
        )
    },
    "invalid arguments": {
        "invalid_arguments": (["ok", TIMEOUT], ["ValueError", "StanError: stan: invalid subject 'a..b'"])
    },
    "internals": {"private_attributes": ([True, True, True, True], [True, True, False, False])},
}
"""The intended differences. For each row of the README's table: the programs that show it, with the old result and the
new one."""

Results = dict[str, Any]


def run(is_old: bool, url: str) -> Results:
    program = python_39_client(is_old=is_old)
    done = subprocess.run(
        [*program.command, str(STAN_CLIENT / "tests/programs.py"), url],
        env={**os.environ, **program.environment},
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    results: Results = json.loads(done.stdout.splitlines()[-1])
    return results


def test_client_behaves_like_the_original_python_library_except_for_listed_differences() -> None:
    with ServerProcess(store="MEMORY", options=("-mc", "0")) as server, ThreadPoolExecutor() as pool:
        try:
            old, new = pool.map(run, (True, False), (server.url, server.url))
        except ToolMissingError as missing:
            pytest.skip(str(missing))
    failed = [(name, result) for name, result in (*old.items(), *new.items()) if str(result).startswith("FAILED")]
    assert failed == []
    intended = {name: results for programs in DIFFERENCES.values() for name, results in programs.items()}
    found = {name: (old[name], new[name]) for name in old if old[name] != new[name]}
    assert found == intended, json.dumps(found)


def test_readme_has_one_row_per_intended_difference() -> None:
    section = (STAN_CLIENT / "README.md").read_text().partition("## Programs written for")[2].partition("\n## ")[0]
    _header, *rows = re.findall(r"^\| (.+?) \|", section, re.MULTILINE)
    assert rows == list(DIFFERENCES)
