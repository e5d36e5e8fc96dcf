"""Extracts the code blocks of the manual, so that tests can run them as printed."""

import re
import shlex
import textwrap

from tests.support.servers.server_process import REPOSITORY

NOT_RUN = {
    "README.md": ["tools/check"],  # it runs the tests
    "docs/operate/backup.md": ["--into /backups", "docker compose down"],  # tests/containers runs them
}


class Page:
    """The code blocks of a page that have not been run yet. Each block lists its commands, then their output lines."""

    def __init__(self, name: str, *details: str) -> None:
        self.text = "".join((REPOSITORY / page).read_text(encoding="utf-8") for page in (name, *details))
        self.blocks: list[list[str]] = []
        for kind, indented in re.findall(r"^ *```(\w*)\n(.*?)\n *```$", self.text, re.MULTILINE | re.DOTALL):
            block = textwrap.dedent(indented)  # the block may be part of a numbered step
            if kind != "text":
                self.blocks.append([block])
            elif self.blocks:
                self.blocks[-1].extend(block.splitlines())
        for part in NOT_RUN.get(name, ()):
            self.take(part)

    def take(self, part: str) -> list[str]:
        """Remove and return the first block whose commands contain `part`."""
        found = [block for block in self.blocks if part in block[0]]
        assert found, f"no block contains {part!r}"
        self.blocks.remove(found[0])
        return found[0]


def alone(commands: str) -> str:
    """Run a block in a shell without the session's variables and functions, and answer its questions with yes."""
    shell = shlex.quote(f"bash -euc {shlex.quote(commands)}")
    script = f"TERM=dumb COLUMNS=200 LINES=50 script --quiet --return --command {shell} /dev/null"
    return f"printf 'y\\ny\\ny\\n' | {script}"
