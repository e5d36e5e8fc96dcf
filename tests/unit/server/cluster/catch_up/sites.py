"""Real stores and copiers on one event loop, with a stand-in for Raft that only passes their messages on."""

import asyncio
import shutil
import threading
from contextlib import suppress

import pytest

from raft.engine import Role
from raft.membership import Member
from raft.peers.frame import NodeInfo
from server.cluster.catch_up.copier import MessageCopier
from server.cluster.snapshots import Snapshots
from store.encryption.ciphers import Cipher
from store.encryption.operator_key import OperatorKey
from store.files.directory import DataDirectory
from store.lmdb.backend import LmdbBackend
from store.lmdb.digest_file import DigestFile, digest_files
from store.lmdb.environment import StoreIdentity
from store.lmdb.reading.check import check_file
from store.lmdb.reading.scrub import ACCOUNTING, ScrubPosition
from store.lmdb.writing.completion import PreparedRecords
from store.opening import open_store
from store.store import Callbacks
from tests.support.stores.store_digest import digest
from tests.unit.store.builders import DEADLINE_S, log_entry

SIZE = 10_000


class Site:
    role = Role.LEADER
    is_replacing_store = False

    def __init__(self, directory, sites, *, key=b"", archiver=None, is_compressing=False):
        self.member = Member(directory.name, "00")
        self.directory, self._sites, self._key, self._archiver = directory, sites, key, archiver
        self.is_compressing = is_compressing
        self.leadership = self.sent_bytes = 0
        self.passes = lambda _message: True
        """Called with each outgoing message, which is lost unless the result is true."""
        sites[self.member] = self
        directory.mkdir(exist_ok=True)
        self.open()

    def open(self):
        loop = asyncio.get_running_loop()
        self.store = open_store(
            DataDirectory(self.directory),
            StoreIdentity("test-cluster", *self.member),
            Callbacks(loop.call_soon_threadsafe, lambda _index: None, self.fail),
            operator_key=OperatorKey(self._key, cipher=Cipher.AES) if self._key else None,
            archiver=self._archiver,
            is_compressing=self.is_compressing,
            tail_max_bytes=0,
        )
        self.snapshots = Snapshots(self.store, self.directory, loop, request_scrub=lambda: None, may_mend=lambda: False)
        self.copier = MessageCopier(self.store, self.directory, self.snapshots)
        self.copier.start(self)

    def close(self):
        self.copier.close()
        self.store.close()

    def restart(self):
        self.close()
        self.open()

    def restart_with(self, image):
        """Start from one of the results of `crash_images`."""
        self.close()
        shutil.rmtree(self.directory / "store")
        (self.directory / "store").mkdir()
        for path, content in image.items():
            path.write_bytes(content)
        self.open()

    def apply(self, *operations):
        self.store.apply([log_entry(self.store.last_applied()[0] + 1, operations)])
        self.store.flush()

    def damages(self):
        """Return what a scrub finds. No transaction may be in progress."""
        position, found = ScrubPosition(), []
        while position.stage < ACCOUNTING:
            position, damage, *_ = self.store.maintenance.scrub(position)
            found += [damage.text] if damage else []
        return found

    def begin_copy(self, leader):
        leader.store.flush()
        self.leadership += 1
        self.done = asyncio.get_running_loop().create_future()
        assert self.copier.fetch(leader.member)

    async def copy_from(self, leader, *, replies=-1):
        """Copy until the store is complete, or until the link fails after that many replies."""

        def count(reply):
            nonlocal replies
            if replies == 0 and not self.done.done():
                self.copier.stop_fetching()
                self.done.set_result(None)
            replies -= bool(reply.data)
            return not self.done.done()

        passes = leader.passes
        if replies >= 0:
            leader.passes = count
        self.begin_copy(leader)
        await asyncio.wait_for(self.done, DEADLINE_S)
        leader.passes = passes

    # ---- what a copier needs from its Raft node

    @property
    def required_entry(self):
        return self.store.last_applied()

    def is_up(self, _member):
        return True

    def peer_infos(self):
        return dict.fromkeys(self._sites, NodeInfo(copies_messages=True))

    def send_now(self, member, message):
        if self.passes(message):
            self.sent_bytes += len(getattr(message, "data", b""))
            asyncio.get_running_loop().call_soon(self._sites[member].copier.handle, self.member, message)

    def install_snapshot(self, prepared):
        self.store.install(prepared)
        self.done.set_result(None)

    def fail(self, error):
        self.done.set_exception(error)


async def crash_images(member, leader):
    """Run a copy, and return the member's store files as they were at its start and after each durable write."""
    directory = member.directory / "store"
    images = []
    writing = threading.Lock()

    def capture():
        image = {}
        for path in (directory / "data.mdb", *digest_files(directory)):
            with suppress(FileNotFoundError):  # the verification deletes a digest file on another thread
                image[path] = path.read_bytes()
        if image not in images:
            images.append(image)

    def capturing(write):
        def wrapper(*arguments):
            with writing:
                result = write(*arguments)
                capture()
            return result

        return wrapper

    member.close()
    capture()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("server.cluster.catch_up.target.UNWRITTEN_MAX_BYTES", 0)  # one transaction for each reply
        for owner, name in ((LmdbBackend, "_write"), (PreparedRecords, "write"), (DigestFile, "write")):
            patch.setattr(owner, name, capturing(getattr(owner, name)))
        member.open()
        await member.copy_from(leader)
        member.close()
    member.open()
    return images


def assert_equal(member, leader):
    assert digest(member.store) == digest(leader.store)
    member.close()
    assert not check_file(member.directory / "store/data.mdb").state.is_incomplete
    member.open()
    assert (member.store.last_applied(), digest(member.store)) == (leader.store.last_applied(), digest(leader.store))
