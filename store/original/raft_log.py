"""Reads the original's `raft.log`, which holds a cluster node's operations since its last snapshot. Pure.

The log may end with entries that were never committed. They are imported too, because they cannot be distinguished from
committed entries, and acknowledged messages must not be lost.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterator
from dataclasses import astuple, dataclass
from hashlib import sha256
from typing import Final, cast

import msgpack
from cryptography.exceptions import InvalidTag
from google.protobuf.message import DecodeError

from store.encryption.ciphers import NONCE_BYTES, Cipher, create_aead
from store.errors import CorruptionError, DecryptionError, EncryptedSourceError
from store.original.bolt import BoltFile
from store.original.original_pb2 import RaftOperation
from store.original.record import Buffer

LOGS: Final = b"logs"
COMMAND: Final = 0
"""Type of the log entries that hold server operations. All other types are internal to Raft."""

CONFIGURATION: Final = 5
"""Type of the log entries that hold the cluster membership."""

VOTER: Final = 0

CIPHERS: Final = frozenset(Cipher)

Opener = Callable[[bytes], bytes]


@dataclass(frozen=True, slots=True, order=True)
class LogEnd:
    """The term and index of the last entry in a node's log, and the cluster's voters as of that entry.

    Every acknowledged entry is in the logs of a quorum. In any quorum, the node whose log end compares highest
    therefore has all acknowledged entries (Raft paper, section 5.4.1).
    """

    term: int = 0
    index: int = 0
    voters: tuple[str, ...] = ()

    def possibly_ahead(self, compared: Collection[str]) -> list[str] | None:
        """Return the voting nodes that may have acknowledged entries which this log lacks, or None if none can.

        `compared` are the IDs of the nodes whose logs were examined, and this log must be the most recent of those. If
        they form a quorum, it has every acknowledged entry. Otherwise the voters outside `compared` are returned.
        """
        others = [voter for voter in self.voters if voter not in compared]
        return None if 2 * len(others) < len(self.voters) else others


def _voters(configuration: bytes) -> tuple[str, ...]:
    """Return the node IDs of the voters in an encoded configuration. Raises KeyError, TypeError or ValueError."""
    servers = cast("dict[bytes, list[dict[bytes, object]]]", decode(configuration))[b"Servers"]
    return tuple(cast("bytes", server[b"ID"]).decode() for server in servers if server[b"Suffrage"] == VOTER)


def log_opener(key_text: bytes) -> Opener:
    """Return a function that decrypts the original's Raft log entries (O580).

    The function raises DecryptionError on failure. Encrypted entries have the same format as encrypted message
    payloads, but their key is derived differently.
    """
    key = sha256(key_text).digest()

    def opened(data: bytes) -> bytes:
        if not key_text or not _is_sealed(data):
            return data
        end = 1 + NONCE_BYTES
        try:
            return create_aead(Cipher(data[0]), key).decrypt(data[1:end], data[end:], None)
        except InvalidTag:
            raise DecryptionError("an entry") from None

    return opened


class LogReader:
    """Reads the entries of the log file `name` that follow `snapshot`. The methods raise CorruptionError."""

    def __init__(self, name: str, snapshot: LogEnd) -> None:
        self.name = name
        self.snapshot = snapshot
        self.end = snapshot
        """The last entry, once the log has been read to its end."""

    def read_end(self, data: Buffer) -> LogEnd:
        """Return the log's end. This needs no encryption key."""
        deque(self._commands(data), maxlen=0)
        return self.end

    def operations(self, data: Buffer, opener: Opener) -> Iterator[RaftOperation]:
        """Yield the server operations in order. Raises EncryptedSourceError."""
        name, has_opened = self.name, False
        for index, content in self._commands(data):
            try:
                opened = opener(content)
                if _is_sealed(opened):
                    raise EncryptedSourceError(name, index)
                has_opened |= opened is not content
                operation = RaftOperation.FromString(opened)
            except DecryptionError as error:
                if not has_opened:
                    raise EncryptedSourceError(name, index, has_key=True) from error
                raise _damaged(name, index, error) from error
            except (ValueError, DecodeError) as error:
                raise _damaged(name, index, error) from error
            yield operation

    def _commands(self, data: Buffer) -> Iterator[tuple[int, bytes]]:
        term, index, voters = astuple(self.snapshot)
        for key, value in BoltFile(data, self.name).items(LOGS, (index + 1).to_bytes(8)):
            index = int.from_bytes(key)
            try:
                entry = cast("dict[bytes, object]", decode(value))
                content, term = _command(entry), cast("int", entry[b"Term"])
                if entry[b"Type"] == CONFIGURATION:
                    voters = _voters(cast("bytes", entry[b"Data"]))
            except (KeyError, TypeError, ValueError) as error:
                raise _damaged(self.name, index, error) from error
            if content is not None:
                yield index, content
        self.end = LogEnd(term, index, voters)


def decode(data: bytes) -> object:
    """Decode the first MessagePack value in `data`. Raises ValueError.

    Strings are returned as bytes, because the original uses the older format that does not distinguish the two.
    """
    try:
        # Decoding allocates an array for its declared length. Skipping allocates nothing, and proves the lengths.
        scanner = msgpack.Unpacker(max_buffer_size=len(data))
        scanner.feed(data)
        scanner.skip()
        return msgpack.unpackb(data[: scanner.tell()], raw=True, strict_map_key=False, ext_hook=lambda _, value: value)
    except msgpack.OutOfData as error:
        raise ValueError(f"MessagePack value is truncated after {len(data)} bytes") from error
    except msgpack.FormatError as error:
        raise ValueError("invalid MessagePack type byte 0xc1") from error  # the only byte that the format leaves unused
    except msgpack.StackError as error:
        raise ValueError("MessagePack value is nested too deeply") from error
    except (TypeError, ValueError) as error:
        raise ValueError(f"invalid MessagePack value: {error}") from error


def _damaged(name: str, index: int, error: Exception) -> CorruptionError:
    return CorruptionError(f"{name}, entry {index}", "a Raft log entry", str(error))


def _command(entry: object) -> bytes | None:
    """Return the encoded server operation in a log entry, or None if the entry is internal to Raft."""
    if not isinstance(entry, dict) or not isinstance(content := entry.get(b"Data") or b"", bytes):
        raise ValueError("a value that is not a map with binary Data")  # noqa: TRY004  as the decoders do
    return content if entry.get(b"Type") == COMMAND else None


def _is_sealed(content: bytes) -> bool:
    """Return whether an entry is encrypted, that is, begins with a cipher's ID byte, as no plain operation does."""
    return bool(content) and content[0] in CIPHERS
