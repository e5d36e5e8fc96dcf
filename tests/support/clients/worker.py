"""Runs one client program of tests/integration/clients and turns its lines into events a test can wait for."""

import json
import os
import signal
import subprocess
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from types import TracebackType
from typing import IO, Self

import pytest

from tests.support.clients.builds import CLIENTS, PROGRAMS, ClientProgram, ToolMissingError
from tests.support.servers.warm_python import WarmProcess, host_for

EVENT_TIMEOUT_S = 30.0
END_TIMEOUT_S = 10.0
PYTHON_CLIENT = "tests.integration.clients.python_client"

Event = dict[str, object]


class ClientEventError(Exception):
    """The awaited event did not arrive. The message contains the last events and the program's stderr."""


class ClientWorker:
    """A process that runs a real client library and is driven through its standard input.

    `events` are in the order in which the program printed them, and the `received_ns` of each is the time at which the
    test read it. `acked` holds the payloads of a load's acked publishes.
    """

    def __init__(self, program: ClientProgram, label: str) -> None:
        self.label = label
        self.events: list[Event] = []
        self.acked: set[str] = set()
        self._messages: defaultdict[str, list[Event]] = defaultdict(list)
        self._changed = threading.Condition()
        self._errors: list[str] = []
        self._end = ""
        """The reason why the program will produce no more events."""
        self._process = _start(program)
        assert self._process.stdout is not None
        assert self._process.stderr is not None
        self._readers = [
            threading.Thread(target=self._read_events, args=(self._process.stdout,), daemon=True),
            threading.Thread(target=self._read_errors, args=(self._process.stderr,), daemon=True),
        ]
        for reader in self._readers:
            reader.start()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.end()

    @property
    def is_running(self) -> bool:
        return self._process.poll() is None

    @property
    def exit_code(self) -> int | None:
        """The exit code, which is negative after a signal, or None while the process runs."""
        return self._process.poll()

    def send(self, *words: object) -> None:
        """Send one command without waiting for its event."""
        assert self._process.stdin is not None
        self._process.stdin.write(" ".join(str(word) for word in words) + "\n")
        self._process.stdin.flush()

    def call(self, expected: str, *words: object) -> Event:
        """Send one command and return its event. Raises ClientEventError if the program reports an error."""
        start = len(self.events)
        self.send(*words)
        return self.wait(lambda event: event["event"] == expected, f"{expected!r} after {words!r}", start=start)

    def connect(self, url: str, client_id: str, cluster_id: str = "test-cluster") -> None:
        self.call("connected", "connect", url, cluster_id, client_id)

    def publish(self, channel: str, data: str) -> str:
        """Publish and wait for the reply. Return the error message, which is empty if the publish was acked."""
        return str(self.call("published", "publish", channel, data)["error"])

    def subscribe(
        self,
        name: str,
        channel: str,
        start: str = "new",
        *,
        max_in_flight: int = 1024,
        ack_wait_s: int = 30,
        durable: str = "-",
        group: str = "-",
        manual: bool = False,
    ) -> None:
        """Subscribe under a name that later commands and message events use."""
        mode = "manual" if manual else "auto"
        self.call("subscribed", "subscribe", name, channel, start, max_in_flight, ack_wait_s, durable, mode, group)

    def messages(self, name: str) -> list[Event]:
        """Return the messages that the named subscription has received so far."""
        with self._changed:
            return list(self._messages[name])

    def wait_messages(self, name: str, count: int) -> list[Event]:
        """Wait until the named subscription has received at least `count` messages, and return them all."""
        self.wait_until(lambda: len(self._messages[name]) >= count, f"{count} messages for {name!r}")
        return self.messages(name)

    def survives_until(self, condition: Callable[[], bool], what: str) -> bool:
        """Wait until `condition` holds or the program exits, and return whether it holds."""
        self.wait_until(lambda: condition() or bool(self._end), what)
        return condition()

    def wait_acked(self, count: int) -> None:
        """Wait until the program's load has had `count` publishes acknowledged in total."""
        self.wait_until(lambda: len(self.acked) >= count, f"{count} acked publishes")

    def wait(
        self, wanted: Callable[[Event], bool], what: str, *, start: int = 0, timeout_s: float = EVENT_TIMEOUT_S
    ) -> Event:
        """Wait for the first wanted event from index `start` onwards. An earlier `error` event raises an exception."""
        found: list[Event] = []
        position = start

        def look() -> bool:
            nonlocal position
            while position < len(self.events):
                event = self.events[position]
                position += 1
                if wanted(event):
                    found.append(event)
                    return True
                if event["event"] == "error":
                    raise ClientEventError(f"{self.label}: {event['command']} failed: {event['text']}")
            return False

        self.wait_until(look, what, timeout_s=timeout_s)
        return found[0]

    def wait_until(self, condition: Callable[[], bool], what: str, *, timeout_s: float = EVENT_TIMEOUT_S) -> None:
        """Wait until `condition` holds. It is evaluated after each event."""
        deadline = time.monotonic() + timeout_s
        with self._changed:
            while not condition():
                remaining_s = deadline - time.monotonic()
                if self._end or remaining_s <= 0:
                    reason = self._end or f"not within {timeout_s} s"
                    last = "\n".join(json.dumps(event) for event in self.events[-10:])
                    errors = "\n".join(self._errors)
                    raise ClientEventError(f"{self.label}: no {what}: {reason}\n{last}\n{errors}")
                self._changed.wait(remaining_s)

    def kill(self) -> None:
        """Kill the program with SIGKILL and wait for it to exit."""
        self._process.kill()
        self.end()

    @contextmanager
    def blocked(self) -> Iterator[None]:
        """Suspend the program, so that it reads nothing, like a single-threaded one with a slow handler."""
        os.kill(self._process.pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(self._process.pid, signal.SIGCONT)

    def end(self) -> None:
        """Close the program's input and wait for it to exit. Kill it if it does not."""
        if self._process.stdin is not None and not self._process.stdin.closed:
            with suppress(BrokenPipeError):  # it has already exited, which its waiters have seen
                self._process.stdin.close()
        try:
            self._process.wait(END_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait(END_TIMEOUT_S)
        for reader in self._readers:
            reader.join(END_TIMEOUT_S)

    def _read_events(self, stream: IO[str]) -> None:
        with stream:
            for line in stream:
                event = json.loads(line)
                event["received_ns"] = time.monotonic_ns()
                with self._changed:
                    self.events.append(event)
                    if event["event"] == "message":
                        self._messages[event["name"]].append(event)
                    elif event["event"] == "ack" and event["error"] == "":
                        self.acked.add(event["data"])
                    elif event["event"] == "lost":
                        self._end = f"it gave its connection up: {event['text']}"
                    self._changed.notify_all()
        with self._changed:
            self._end = self._end or "the program ended"
            self._changed.notify_all()

    def _read_errors(self, stream: IO[str]) -> None:
        with stream:
            for line in stream:
                with self._changed:
                    self._errors.append(line.rstrip("\n"))


def _start(program: ClientProgram) -> subprocess.Popen[str] | WarmProcess:
    """Start the program. The Python one is forked from a process that has imported its library."""
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    if program.command == (sys.executable, str(CLIENTS / "python_client.py")):
        return WarmProcess(PYTHON_CLIENT, (), host=host_for(PYTHON_CLIENT, **program.environment), **pipes)
    return subprocess.Popen(program.command, env={**os.environ, **program.environment}, text=True, **pipes)


@contextmanager
def every_library(url: str, cluster_id: str, prefix: str) -> Iterator[list[ClientWorker]]:
    """Yield one connected client per library, for a scenario that is too expensive to repeat for each.

    The label of each is also its client ID, which begins with `prefix`.
    """
    try:
        programs = {name: build() for name, build in PROGRAMS.items()}
    except ToolMissingError as missing:
        pytest.skip(f"client libraries: {missing}")
    with ExitStack() as stack:
        clients = [stack.enter_context(ClientWorker(one, f"{prefix}-{name}")) for name, one in programs.items()]
        for client in clients:
            client.connect(url, client.label, cluster_id)
        yield clients


def data_of(events: list[Event]) -> list[object]:
    return [event["data"] for event in events]


def publish_all(client: ClientWorker, channel: str, *payloads: str) -> None:
    """Publish the messages one at a time. Each must be acked."""
    for payload in payloads:
        error = client.publish(channel, payload)
        assert not error, f"{payload} was not acked: {error}"
