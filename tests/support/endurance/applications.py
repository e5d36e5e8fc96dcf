"""Runs the applications of the endurance run, and passes what they observe to the checker as it arrives."""

import json
import os
import subprocess
import zlib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Final

from tests.support.clients.builds import PROGRAMS, ClientProgram, stan_go_program
from tests.support.endurance.verdicts import Checker
from tests.support.servers.three_nodes import CLUSTER_ID

LIBRARIES: Final = ("node", "stan-client")
"""The libraries besides stan.go. Each reads `orders`, and publishes to a channel of its own name that both read."""

READERS: Final = {
    "orders": ("billing", "auditor", *LIBRARIES),
    "jobs": ("workers",),
    "bulk": ("importer",),
    "visits": ("visitor",),
    **dict.fromkeys(LIBRARIES, LIBRARIES),
}

PUBLISHED: Final = {"idle": (), "light": READERS.keys() - {"bulk"}, "saturated": READERS.keys()}
"""The channels that get messages, for each kind of traffic."""

CHANNEL_LIMITS: Final = """
    orders: { max_msgs: 30000 }
    jobs: { remove_acked: true, refuse_when_full: true }
    bulk: { max_bytes: 64MB, refuse_when_full: true }
    "visits.*": { max_inactivity: "10s" }
    node: { max_msgs: 5000 }
    "stan-client": { max_msgs: 5000 }
"""
"""Limits under which disk use levels off within minutes, although no message is removed before it has been read."""


def build_programs() -> dict[str, ClientProgram]:
    return {"go": stan_go_program(Path(__file__).with_name("services.go"))} | {
        name: PROGRAMS[name]() for name in LIBRARIES
    }


class Application:
    """A client program. Unlike those of a `ClientWorker`, its events are kept in a file and not in memory."""

    def __init__(self, program: ClientProgram, arguments: Sequence[str], stem: Path, stack: ExitStack) -> None:
        events, self.log = stem.with_suffix(".events"), stem.with_suffix(".log")
        with events.open("w") as out, self.log.open("w") as err:
            command, variables = (*program.command, *arguments), os.environ | program.environment
            self.process = stack.enter_context(
                subprocess.Popen(command, env=variables, stdin=subprocess.PIPE, stdout=out, stderr=err, bufsize=0)
            )
        stack.callback(self.process.kill)
        self._events = stack.enter_context(events.open())
        self._partial_line = ""

    def send(self, command: str) -> None:
        with suppress(BrokenPipeError):  # the next poll reports the exit
            self.process.stdin.write(f"{command}\n".encode())

    def new_events(self) -> Iterator[dict[str, Any]]:
        *lines, self._partial_line = (self._partial_line + self._events.read()).split("\n")
        return map(json.loads, lines)


class Applications:
    """All client programs. They stay connected for the whole run."""

    def __init__(
        self, programs: Mapping[str, ClientProgram], urls: Sequence[str], directory: Path, stack: ExitStack
    ) -> None:
        self.checker = Checker(READERS)
        self.traffic = "idle"
        self.is_replaying = False
        self._all = {"go": Application(programs["go"], (",".join(urls), CLUSTER_ID), directory / "go", stack)}
        self._next_numbers = dict.fromkeys(LIBRARIES, 0)
        """The next number of each library that has no publish in flight."""
        for name, url in zip(LIBRARIES, urls[1:], strict=True):
            self._all[name] = application = Application(programs[name], (), directory / name, stack)
            application.send(f"connect {url} {CLUSTER_ID} {name}")
            for channel in ("orders", *LIBRARIES):
                application.send(f"subscribe {channel} {channel} first 1024 3 {name} auto -")

    def set_traffic(self, traffic: str) -> None:
        self.traffic = traffic
        self._all["go"].send(traffic)

    def replay(self, channel: str, seqs: range, payload: bytes) -> None:
        """Start to read old messages, which must all have this payload."""
        self.is_replaying = True
        self._all["go"].send(f"replay {channel} {seqs.start} {seqs.stop} {zlib.crc32(payload)}")

    def poll(self) -> list[str]:
        """Read the new events, let the libraries publish, and return the new violations."""
        found = []
        for name, application in self._all.items():
            for event in application.new_events():
                found += self._record(name, event)
            if (status := application.process.poll()) is not None:
                found.append(f"exit: client {name} exited with status {status}: {application.log.read_text()[-500:]}")
            if name in PUBLISHED[self.traffic] and name in self._next_numbers:
                application.send(f"publish {name} {self._next_numbers.pop(name)}")
        return found

    def _record(self, name: str, event: dict[str, Any]) -> list[str]:
        match event:
            case {"event": kind, "channel": channel, "reader": reader, "start": start, "stop": stop}:
                return self.checker.record(kind, channel, reader, range(start, stop))
            case {"event": "published", "data": data, "error": error}:
                self._next_numbers[name] = _number(data).stop
                return [] if error else self.checker.record("acked", name, "", _number(data))
            case {"event": "message", "name": channel, "data": data, "redelivered": is_marked}:
                self.checker.record("finished", channel, name, _number(data))
                return [] if is_marked else self.checker.record("unmarked", channel, name, _number(data))
            case {"event": "replayed"}:
                self.is_replaying = False
            case {"event": "lost" | "error"}:
                return [f"client {name}: {event}"]
        return []


def _number(data: str) -> range:
    number = int(data.partition(" ")[0])
    return range(number, number + 1)
