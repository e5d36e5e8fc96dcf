"""What a start does after the last run has failed."""

import errno
import struct
from types import SimpleNamespace

import pytest

from server.storage.damage.crashes import ABORT_REPORT, CRASH_FILE, check_earlier_run, record_failure
from store.errors import CorruptionError, WriteError
from tests.unit.store.damaged_pair import PAYLOAD, Pair

SEGFAULT = "Fatal Python error: Segmentation fault"


def damage(directory, offset):
    pair = Pair(directory)
    pair.damage(21, offset)
    pair.store.close()


def restart_after(directory, report, *, is_clustered=True):
    with (directory / CRASH_FILE).open("a") as file:
        file.write(report)
    return check_earlier_run(directory, is_clustered=is_clustered)


@pytest.mark.spec("O931")
def test_damaged_messages_never_lock_a_node_out(tmp_path):
    damage(tmp_path, PAYLOAD)
    for report in (ABORT_REPORT, ABORT_REPORT, SEGFAULT):
        assert restart_after(tmp_path, report)
    assert not restart_after(tmp_path, "")


def test_only_a_second_abort_in_a_row_is_blamed_on_a_damaged_page(tmp_path):
    damage(tmp_path, None)
    for report in (ABORT_REPORT, "", ABORT_REPORT):
        restart_after(tmp_path, report)
    for report in (ABORT_REPORT, ""):
        with pytest.raises(CorruptionError):
            restart_after(tmp_path, report)


def test_any_write_error_but_a_full_disk_causes_the_check(tmp_path):
    damage(tmp_path, None)
    options = SimpleNamespace(store="FILE", dir=str(tmp_path))
    record_failure(options, WriteError("data.mdb", OSError(errno.ENOSPC, "full")))
    assert not restart_after(tmp_path, "")
    record_failure(options, WriteError("data.mdb", struct.error("unpack")))
    with pytest.raises(CorruptionError):
        restart_after(tmp_path, "")


def test_standalone_server_that_keeps_crashing_names_the_repair_and_still_starts(tmp_path, caplog):
    damage(tmp_path, None)
    for is_advised in (False, True):
        assert restart_after(tmp_path, SEGFAULT, is_clustered=False)
        assert ("--file_truncate_bad_eof" in caplog.text) == is_advised
