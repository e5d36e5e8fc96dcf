"""Handles the data API's requests that report the status of mirrors and sources."""

from collections.abc import Sequence
from dataclasses import asdict
from typing import Protocol

from server.extensions.jetstream.status import MirrorOrSource
from server.extensions.port import Handlers, Respond
from server.protocol.data_requests import CopyInfo, ReadJetStream


class _Mirrors(Protocol):
    def mirrors_and_sources(self) -> Sequence[MirrorOrSource]: ...


def handlers(mirrors: _Mirrors) -> Handlers:

    def read(_request: ReadJetStream, done: Respond[list[CopyInfo]]) -> None:
        done([CopyInfo(**asdict(one.copy_status())) for one in mirrors.mirrors_and_sources()])

    return {ReadJetStream: read}
