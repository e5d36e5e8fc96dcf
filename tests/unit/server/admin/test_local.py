"""Covers the choice of a local socket, and who may use it."""

import pytest

from server.admin import local
from server.errors import ServerError
from server.node.local_requests import has_access


def test_a_server_is_never_guessed(tmp_path, monkeypatch):
    """O870: the kernel lists a socket once more for each connection."""
    monkeypatch.setattr(local, "SOCKETS", tmp_path / "unix")
    with pytest.raises(ServerError, match="no server is running here"):
        local.find_socket("local://")
    local.SOCKETS.write_text("01 5 @stan-admin.7.A\n03 6 @stan-admin.7.A\n01 8 /run/other\n")
    assert local.find_socket("local://") == "stan-admin.7.A"
    local.SOCKETS.write_text("01 5 @stan-admin.7.A\n01 6 @stan-admin.71.B\n")
    assert local.find_socket("local://7") == "stan-admin.7.A"
    for url in ("local://", "local://1"):
        with pytest.raises(ServerError, match="local://7, local://71"):
            local.find_socket(url)


@pytest.mark.parametrize(("pid", "uid", "expected"), [(5, 0, True), (5, 10, True), (5, 11, False), (0, 0, False)])
def test_access(pid, uid, expected):
    """O870."""
    assert has_access(pid, uid, 10) == expected
