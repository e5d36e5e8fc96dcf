"""Runs `stan-admin jetstream move-publishers`, and prepares the channels and streams for it."""

from typing import Any

from tests.support.clients.jetstream import Application, trouble
from tests.support.commands.admin_process import Done

MOVED = "stan: publish refused, the channel's publishers have moved to JetStream"


def run(app: Application, *words: str) -> Done:
    return app.admin("jetstream", "move-publishers", *words, "--yes")


def move(app: Application, *words: str) -> None:
    done = run(app, *words)
    assert done.status == 0, done


def refusal(app: Application, *words: str) -> str:
    done = run(app, *words)
    assert done.status == 1, done
    return done.out + done.err


def mirror(app: Application, channel: str) -> None:
    assert app.publish(channel, "1", "2") == ""
    app.settled(channel, 2)


def block(app: Application, channel: str, *backlog: str) -> None:
    """Let an early publisher write `x` to the stream of a mirror that has caught up, and then publish `backlog`."""
    app.write(channel, "x")
    trouble(app, channel, "another publisher")
    assert app.publish(channel, *backlog) == ""


def update(app: Application, stream: str, **changes: Any) -> None:
    app.api(f"STREAM.UPDATE.{stream}", **app.api(f"STREAM.INFO.{stream}")["config"] | changes)
