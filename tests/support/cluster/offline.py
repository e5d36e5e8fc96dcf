"""Opens the stores of stopped nodes and compares them at one applied index (R6).

A store lags behind its journal, so nodes stop at different indexes. The highest index defines which entries were
committed. The other nodes apply the missing entries from their own journals to a copy of their store, and all digests
must then be equal.
"""

import shutil
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import raft.errors
import store.errors
from raft.engine import CONFIGURATION
from raft.journal.identity import IDENTITY_FILE
from raft.journal.log import BASE_COMMAND, LogEntry
from raft.journal.reader import read_journal
from raft.state_machine import CommittedEntry
from store.encryption.ciphers import Cipher
from store.encryption.key_file import read_key_file
from store.encryption.keyring import stored_keyring
from store.encryption.operator_key import OperatorKey
from store.files.directory import STORE_DIRECTORY, DataDirectory
from store.lmdb.environment import read_store_identity
from store.opening import open_store
from store.store import Callbacks, Store
from tests.support.checkers.history import Violation
from tests.support.cluster.leadership import CLUSTER
from tests.support.stores.store_digest import digest


@dataclass(frozen=True, slots=True)
class StoppedNode:
    """The directories of a stopped node. If the node was damaged, the damage may not have been detected yet."""

    data_directory: Path
    log_directory: Path
    is_damaged: bool = False
    encryption_key: str = ""

    def operator_key(self) -> OperatorKey | None:
        key = self.encryption_key.encode()
        return OperatorKey(key, cipher=Cipher.AES, must_encrypt=None) if key else None


@dataclass(frozen=True, slots=True)
class Comparison:
    """The result of comparing the stores: the common index, the differences, and the damage that checksums detected."""

    index: int
    violations: list[Violation]
    damage: list[str]


class MissingDataError(Exception):
    """A stopped node lacks data that every node must have."""


def compare(
    nodes: Mapping[str, StoppedNode],
    copies: Path,
    *,
    digest: Callable[[Store], str] = digest,
    committed: tuple[int, int] = (0, 0),
) -> Comparison:
    """Return the violations of R6. `copies` is a directory for copies of the stores, which the caller removes.

    `committed` is the index and term of an entry that the comparison must include, even if no store has it yet.

    A node whose journal does not reach the compared index is also a violation, because every node has every entry after
    draining. Raises MissingDataError. Errors from opening corrupt files propagate, unless the node was damaged on
    purpose: in that case a checksum has correctly detected damage that had not been read since.
    """
    with ExitStack() as stack:
        stores: dict[str, Store] = {}
        damage: list[str] = []
        for name, node in nodes.items():
            with _damage_noted(name, node, damage):
                stores[name] = _open_copy(node, copies / name)
                stack.callback(stores[name].close)
        index, term = max(committed, *(one.last_applied() for one in stores.values()))
        violations = []
        digests = {}
        for name, one in stores.items():
            with _damage_noted(name, nodes[name], damage):
                _advance(one, nodes[name], index)
                if one.last_applied() == (index, term):
                    digests[name] = digest(one)
                    continue
                text = f"{name} ends at {one.last_applied()}, another node has applied index {index} of term {term}"
                violations.append(Violation("R6", CLUSTER, text))
        if len(set(digests.values())) > 1:
            violations.append(Violation("R6", CLUSTER, f"stores differ at index {index}: {digests}"))
        return Comparison(index, violations, damage)


@contextmanager
def _damage_noted(name: str, node: StoppedNode, damage: list[str]) -> Iterator[None]:
    try:
        yield
    except (raft.errors.CorruptionError, store.errors.CorruptionError) as error:
        if not node.is_damaged:
            raise
        damage.append(f"{name}: {error}")


def _advance(one: Store, node: StoppedNode, index: int) -> None:
    """Apply the journal entries that the store lacks, up to `index`."""
    applied_index, _ = one.last_applied()
    one.apply(
        CommittedEntry(at, term, memoryview(command)[1:], command[:1] == CONFIGURATION)
        for command, at, term in read_entries(node.log_directory, node.operator_key())
        if applied_index < at <= index
    )


def read_entries(log_directory: Path, operator_key: OperatorKey | None = None) -> list[LogEntry]:
    """Return the entries of a stopped node's journal, without changing its files."""
    directory = _only(log_directory, IDENTITY_FILE)
    keyring = stored_keyring(read_key_file(directory), operator_key)
    return [entry for entry in read_journal(directory, keyring).log.entries if entry[0] != BASE_COMMAND]


def _open_copy(node: StoppedNode, copy: Path) -> Store:
    source = node.data_directory / STORE_DIRECTORY
    identity = read_store_identity(source)
    if identity is None:
        raise MissingDataError(f"no store in {source}")
    shutil.copytree(source, copy / STORE_DIRECTORY)
    return open_store(
        DataDirectory(copy),
        identity,
        Callbacks(post=lambda _: None, on_durable=lambda _: None, on_fatal=lambda _: None),
        operator_key=node.operator_key(),
    )


def _only(directory: Path, name: str) -> Path:
    """Return the only directory below `directory` that holds a file of this name."""
    found = sorted(directory.rglob(name))
    if len(found) != 1:
        raise MissingDataError(f"{len(found)} files {name} below {directory}; allowed: one")
    return found[0].parent
