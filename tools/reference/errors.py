"""Generates the reference of error messages: errors returned to clients, and log messages that call for action."""

from collections.abc import Mapping
from inspect import get_annotations, isfunction
from typing import Final

from server.protocol import responses

from .markdown import FaultError, check_described, codes, head, table
from .source import texts_in

NAME: Final = "errors.md"
ADVICE_NAME: Final = "errors.toml"
ADVICE_PATH: Final = f"tools/reference/{ADVICE_NAME}"
CLIENTS: Final = "Errors returned to clients"
"""The section of the advice file that covers the errors in `responses`."""

_INTRODUCTION: Final = """\
`…` is a placeholder for a variable part of a message, such as a name, a number or an operating system error. An error
that prevents startup is printed as one line on stderr, or logged after `Failed to start: `, and the server exits with
status 1. Messages that already explain what to do are not listed. To look up a problem by its symptom, see
[troubleshoot.md](../operate/troubleshoot.md).
"""


def page(advice: Mapping[str, Mapping[str, str]]) -> str:
    """Render the page from `advice`, which maps each section title to its messages and their advice.

    Raises FaultError if a client error has no advice, or if a message does not occur in the source.
    """
    check_described(f"{ADVICE_NAME}: {CLIENTS}", client_texts(), advice[CLIENTS])
    source = "\n".join(texts_in("server") + texts_in("raft") + texts_in("store") + texts_in("stan_common"))
    faults = [text for texts in advice.values() for text in texts if not _occurs_in(text, source)]
    if faults:
        raise FaultError(f"{ADVICE_NAME}: {text!r} does not occur in the source" for text in faults)
    sections = (f"## {title}\n\n{_table(texts)}" for title, texts in advice.items())
    return "\n".join((head("Error messages", ADVICE_PATH), _INTRODUCTION, *sections))


def _table(advice: Mapping[str, str]) -> str:
    """Render one section, in which messages with the same advice share a row."""
    messages: dict[str, list[str]] = {}
    for message, remedy in advice.items():
        messages.setdefault(remedy, []).append(message)
    return table(("message", "cause and remedy"), [(codes(texts), remedy) for remedy, texts in messages.items()])


def client_texts() -> list[str]:
    """Return the string constants of `responses`, and the strings that its functions build, with `…` as arguments."""
    members = vars(responses)
    functions = {one: get_annotations(one) for name, one in members.items() if isfunction(one) and name[0] != "_"}
    return [
        *(text for name, text in members.items() if name.isupper() and isinstance(text, str)),
        *(one(*"…" * (len(types) - 1)) for one, types in functions.items() if types["return"] is str),
    ]


def _occurs_in(text: str, source: str) -> bool:
    """Return whether the source contains every fixed part of a message."""
    return all(part.strip(' "') in source for part in text.split("…"))
