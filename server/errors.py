"""Defines the server's exception hierarchy.

    ServerError
    ├── ConfigError              a configuration value is invalid
    │   └── OptionError              it belongs to a flag or a configuration key
    ├── RequestError             a client request is refused
    │   └── SubjectError             a subject cannot be sent to NATS
    ├── ProtocolError            the NATS server sent invalid data, so the server reconnects
    ├── UnavailableError         a temporary failure: retry later
    │   └── NatsUnavailableError     no NATS server is reachable
    ├── SelfCheckError           an installed library differs from the tested version
    ├── AnotherServerError       a second server has the same cluster ID
    ├── AnotherBootstrapError    a second node was started with --cluster_bootstrap
    ├── FtGroupError             another server in the FT group may be using the store
    ├── PartitioningError        another server owns one of this server's channels, or the check failed
    ├── JoinError                no leader has accepted this node as a cluster member
    ├── DataError                the data directory cannot be used in its current state
    ├── BackupError              a file is not a usable backup
    ├── InvariantError           an internal bug, so the node stops
    └── ChildError               the embedded NATS server has failed
        ├── ChildNotFoundError       its executable was not found
        └── ChildStartError          it did not become ready

Attributes hold the details for programs. `str()` returns the message for people.
"""

from collections.abc import Sequence
from enum import StrEnum
from typing import Final

LINE_SHOWN_MAX: Final = 128
"""The number of bytes of an invalid protocol line that an error shows. The line may be as long as a socket read."""


def os_reason(error: OSError) -> str:
    """Return the reason for `error` as Go words it, such as `no such file or directory`."""
    reason = error.strerror or str(error)
    return reason[:1].lower() + reason[1:]


class Cause(StrEnum):
    """The cause of a JetStream bridge error, by what the operator can do about it. A released value never changes."""

    TRANSIENT = "transient"
    """Something has changed meanwhile, or has not finished yet: retry."""
    POSSIBLE_LOSS = "possible_loss"
    """Messages could be lost: prevent that, or accept it with `--accept-loss` or `--force`."""
    ARGUMENT = "argument"
    """The command's options or its channel do not fit: change them."""
    SETTING = "setting"
    """A setting of the server, the stream or the consumer does not fit: change it."""
    PREREQUISITE = "prerequisite"
    """Another step must come first, such as stopping publishers or letting a consumer catch up."""
    JETSTREAM_FULL = "jetstream_full"
    """JetStream has reached its storage limit: free space, or raise the limit."""
    JETSTREAM_UNAVAILABLE = "jetstream_unavailable"
    """JetStream does not respond, or the stream has no leader: wait, or recover it."""


class ServerError(Exception):
    """The base class of all errors that the server raises deliberately."""

    def __init__(self, text: str, cause: Cause | None = None) -> None:
        super().__init__(text)
        self._cause = cause

    @property
    def cause(self) -> Cause | None:
        """The error's own cause, or else that of the error whose handler has raised it, as when advice is added."""
        if self._cause is None and isinstance(self.__context__, ServerError):
            return self.__context__.cause
        return self._cause


class ConfigError(ServerError):
    """A configuration value is invalid. The message names the value and says what is allowed."""


class OptionError(ConfigError):
    """An invalid option. `option` is the name of the flag or configuration key.

    `text` is the complete message and gets no prefix, because scripts match the wording of the original server (O5,
    O20-O29).
    """

    def __init__(self, text: str, *, option: str) -> None:
        super().__init__(text)
        self.option = option


class RequestError(ServerError):
    """The server refuses a client request. `wire_text` is sent verbatim, because clients compare it (B120)."""

    def __init__(self, wire_text: str, cause: Cause | None = None, *, field: str, value: object) -> None:
        super().__init__(f"{wire_text} ({field}={value!r})", cause)
        self.wire_text = wire_text
        self.field = field
        self.value = value


class SubjectError(RequestError):
    """A subject cannot be sent to NATS. `max_bytes` is the longest subject that fits in the protocol line."""

    def __init__(self, subject: bytes, max_bytes: int) -> None:
        shown = repr(subject[:LINE_SHOWN_MAX].decode(errors="replace"))
        more = f"... ({len(subject)} bytes)" if len(subject) > LINE_SHOWN_MAX else ""
        allowed = f"1 to {max(max_bytes, 1)} bytes without spaces, tabs or line breaks"
        super().__init__(f"invalid NATS subject {shown}{more}: it must be {allowed}", field="subject", value=subject)
        self.args = (self.wire_text,)


class ProtocolError(ServerError):
    """The NATS server sent a `line` that violates the NATS protocol. Only the start of the line is kept."""

    def __init__(self, reason: str, *, line: bytes) -> None:
        self.reason = reason
        self.line = bytes(line[:LINE_SHOWN_MAX])
        more = "..." if len(line) > LINE_SHOWN_MAX else ""
        super().__init__(f"NATS protocol error: {reason}: {self.line!r}{more}")


class UnavailableError(ServerError):
    """A required resource is temporarily unavailable. The operation may succeed if it is retried later."""


class NatsUnavailableError(UnavailableError):
    """There is no connection to NATS. `reasons` holds the error from each server tried, without credentials."""

    def __init__(self, text: str, *, reasons: Sequence[str] = ()) -> None:
        super().__init__(text)
        self.reasons = tuple(reasons)


class SelfCheckError(ServerError):
    """An installed library differs from the tested version. The message names the version and the difference."""


class ChildError(ServerError):
    """The embedded NATS server, which runs as a child process, has failed."""


class ChildNotFoundError(ChildError):
    """The nats-server executable was not found in any of `places`."""

    def __init__(self, places: Sequence[str]) -> None:
        super().__init__(f"nats-server executable not found, searched: {'; '.join(places)}")
        self.places = tuple(places)


class ChildStartError(ChildError):
    """The embedded NATS server did not become ready. Its own output has been logged already (O116)."""


class AnotherServerError(ServerError):
    """Another streaming server with the same cluster ID responds on the same NATS servers (B146)."""

    def __init__(self, *, cluster_id: str, detail: str = "") -> None:
        text = f'discovered another streaming server with cluster ID "{cluster_id}"'
        super().__init__(f"{text}: {detail}" if detail else text)
        self.cluster_id = cluster_id


class AnotherBootstrapError(ServerError):
    """A second node of the cluster was started with --cluster_bootstrap (O408)."""

    def __init__(self, server_id: str) -> None:
        super().__init__(f"Server {server_id} was also started with -cluster_bootstrap")
        self.server_id = server_id


class FtGroupError(ServerError):
    """Another server in the FT group is active, or may be, so this server must exit (O456, O566)."""


class PartitioningError(ServerError):
    """Another server owns one of this server's channels, or this server cannot send its channel list (O467 to O469)."""


class JoinError(ServerError):
    """No leader has accepted this node's request to join the cluster (O403)."""

    def __init__(self, cluster_id: str) -> None:
        super().__init__(f"failed to join Raft group {cluster_id}")
        self.cluster_id = cluster_id


class DataError(ServerError):
    """The data directory cannot be used in its current state. The message names it and says what is allowed."""


class BackupError(ServerError):
    """The file at `path` is not a usable backup. `expected` and `found` describe the mismatch."""

    def __init__(self, path: str, expected: str, found: str) -> None:
        super().__init__(f'"{path}" cannot be used as a backup: expected {expected}, found {found}')
        self.path = path
        self.expected = expected
        self.found = found


class InvariantError(ServerError):
    """An internal invariant is violated, which is a bug. The node stops rather than continue with incorrect state."""
