import os
import subprocess
import sys

import pytest

from store.files import room
from store.files.room import NoRoomError, require_room
from store.files.volume import Volume

MIB = 1024 * 1024


@pytest.fixture(autouse=True)
def _volume(monkeypatch):
    monkeypatch.setattr(room, "read_volume", lambda _: Volume(1024 * MIB, 200 * MIB))


@pytest.mark.spec("O615")
@pytest.mark.parametrize(("is_serving", "most_mib"), [(True, 120), (False, 200)])
def test_maintenance_is_refused_only_if_it_takes_the_space_of_the_service(tmp_path, is_serving, most_mib):
    require_room(tmp_path / "new" / "store", most_mib * MIB, "the copy", "enlarge it", is_serving=is_serving)
    with pytest.raises(NoRoomError, match=r"the copy needs .* 200 MiB are free \(1 MiB are missing\): enlarge it$"):
        require_room(tmp_path, most_mib * MIB + 1, "the copy", "enlarge it", is_serving=is_serving)


@pytest.mark.spec("O619")
@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_steps_are_checked_only_while_another_process_serves_from_the_volume(tmp_path, monkeypatch):
    monkeypatch.setattr(room, "read_volume", lambda _: Volume(1024 * MIB, 80 * MIB))
    monkeypatch.setattr(room, "LOCK_FILE", name := f"{os.getpid()}.lock")  # other tests' servers must not count
    with (tmp_path / name).open("w") as lock:
        room.step_check(tmp_path, "the export", "")(MIB)
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=lock):
            check = room.step_check(tmp_path / "new", "the export", "")
    check(MIB - 1)
    with pytest.raises(NoRoomError, match="the next step of the export"):
        check(1)
