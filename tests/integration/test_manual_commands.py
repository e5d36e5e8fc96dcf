"""Runs every command of docs/tutorial.md in one shell and checks the documented output. Only the ports differ."""

import os
import re
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.log_reader import LogReader
from tests.support.ports import HOST, free_port, is_served
from tests.support.server_process import REPOSITORY

PAGE = REPOSITORY / "docs" / "tutorial.md"
BLOCKS = re.compile(r"^```(sh|text)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
LINKED_SCRIPT = re.compile(r"\[this script\]\((\S+)#start-three-nodes\)")
TIMEOUT_S = 90.0
TOOLS = {
    "setup": "#!/bin/sh\n",
    "serve": f"""#!/bin/sh
PYTHONPATH='{REPOSITORY}' exec '{sys.executable}' -P -m server -p 4222 -a {HOST} "$@"
""",
    "stan": f"""#!/bin/sh
command=$1; shift
PYTHONPATH='{REPOSITORY}' exec '{sys.executable}' -P -m server.commands.$command -s nats://{HOST}:4222 "$@"
""",
}
"""Stand for those of the checkout, which would install into the environment of the tests."""


def free_ports_in_a_row(count: int) -> int:
    """Return the first of `count` consecutive free ports."""
    while True:
        first = free_port()
        if first + count < 65536 and not any(is_served(first + number) for number in range(count)):
            return first


def on_free_ports(*texts: str) -> list[str]:
    """Replace the ports 4222 to 4224, 6222 to 6224 and 8222 to 8224, and their base numbers, with free ones."""
    first = free_ports_in_a_row(9)
    others = {
        str(usual + number): str(before + number)
        for usual, before in ((4221, first - 1), (6221, first + 2), (8221, first + 5))
        for number in range(4)
    }
    return [re.sub("|".join(others), lambda port: others[port[0]], text) for text in texts]


def with_linked_script(page: str) -> str:
    """The page with the script in place of the link to it."""
    found = LINKED_SCRIPT.search(page)
    assert found is not None
    script = BLOCKS.search((PAGE.parent / found[1]).read_text(encoding="utf-8").split("## Start three nodes", 1)[1])
    assert script is not None
    return f"{page[: found.start()]}\n{script[0]}\n{page[found.end() :]}"


def steps(text: str) -> list[tuple[str, list[str]]]:
    """Return the commands, each with the output lines documented below it."""
    found: list[tuple[str, list[str]]] = []
    for kind, block in BLOCKS.findall(text):
        if kind == "sh":
            found.append((block, []))
        else:
            found[-1][1].extend(block.splitlines())
    return found


def wait_for_lines(output: LogReader, promised: list[str], start: int) -> None:
    """Wait for each documented line, in any order and as often as it is listed. `…` matches anything."""
    for line in dict.fromkeys(promised):
        pattern = re.compile(".*".join(re.escape(part) for part in line.split("…")))
        position = start
        for _ in range(promised.count(line)):
            while True:
                output.wait_for(max(line.split("…"), key=len), timeout_s=TIMEOUT_S, start=position)
                found = next((n for n, text in enumerate(output.lines[position:]) if pattern.fullmatch(text)), None)
                position += 1 if found is None else found + 1
                if found is not None:
                    break


@pytest.mark.slow
@pytest.mark.timeout(400)
def test_every_step(tmp_path: Path) -> None:
    """Publish, subscribe, durable, queue group, restart, three nodes and the loss of their leader."""
    text, *tools = on_free_ports(with_linked_script(PAGE.read_text(encoding="utf-8")), *TOOLS.values())
    (tmp_path / "tools").mkdir()
    for name, tool in zip(TOOLS, tools, strict=True):
        (tmp_path / "tools" / name).write_text(tool)
        (tmp_path / "tools" / name).chmod(0o755)
    shell = subprocess.Popen(
        ["bash"],
        cwd=tmp_path,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
    )
    assert shell.stdin is not None
    assert shell.stdout is not None
    output = LogReader(shell.stdout)
    try:
        for number, (commands, promised) in enumerate(steps(text)):
            start = len(output.lines)
            shell.stdin.write(f"{commands}echo 'end of step {number}.'\n")
            shell.stdin.flush()
            output.wait_for(f"end of step {number}.", timeout_s=TIMEOUT_S, start=start)
            wait_for_lines(output, promised, start)
        shell.stdin.close()
        assert shell.wait(TIMEOUT_S) == 0
    finally:
        with suppress(ProcessLookupError):  # all have ended
            os.killpg(shell.pid, signal.SIGKILL)
        shell.wait()
    assert [path.name for path in tmp_path.iterdir()] == ["tools"]
