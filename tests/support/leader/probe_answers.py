"""Simulates clients and NATS when the harness's leader sends probes, or deliveries with a reply subject."""

import re

from server.nats.reader import Message
from tests.support.network.nats_wire import Frame

PROBE_OR_RECEIPT = re.compile(rb"PUB (\S+) (_INBOX\.\w+\.([pd])[\d-]+) ")
PROBE = re.compile(rb"PUB \S+ _INBOX\.\w+\.p[\d-]+ 0\r\n\r\n")


def answer_probes(leader, data: bytes) -> bytes:
    """Schedule the replies to the probes in the leader's output `data`, and return it without the probes."""
    for found in PROBE_OR_RECEIPT.finditer(data) if b" _INBOX." in data else ():
        frame = Frame(found[1].decode(), found[2].decode(), b"")
        is_probe = found[3] == b"p"
        if is_probe:
            leader.probes.append(frame)
        if frame.subject in leader.absent:
            leader.loop.call_soon(_answer_probe, leader, frame, "503")
        elif is_probe and frame.subject not in leader.silent and not _is_failing(leader, frame.subject):
            leader.loop.call_soon(_answer_probe, leader, frame, "")
    return PROBE.sub(b"", data) if leader.probes else data


def _is_failing(leader, inbox: str) -> bool:
    return leader.leadership.components.heartbeats.is_failing(inbox.removeprefix("hb."))


def _answer_probe(leader, frame: Frame, status: str) -> None:
    roles = leader.leadership.components
    if roles.requests.subject in leader.nats.subjects.values() and leader.nats.is_connected:
        headers = f"NATS/1.0 {status}\r\n\r\n".encode() if status else b""
        roles.requests.handle(Message(0, frame.reply.encode(), b"", headers, b""))
