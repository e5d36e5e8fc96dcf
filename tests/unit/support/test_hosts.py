"""Checks that a host's disk is cold after a reboot. Otherwise, a test with an upper limit on reads could not fail."""

import os

import pytest

from tests.support.disks.hosts import create_image, missing_prerequisite, running_host
from tests.support.disks.volumes import other_mount_namespace

pytestmark = pytest.mark.skipif(bool(missing_prerequisite()), reason=missing_prerequisite())


@pytest.mark.parametrize("has_overlay", [False, True], ids=["ext4", "overlayfs"])
def test_reboot_empties_the_page_cache_while_another_mount_namespace_has_the_volume(tmp_path, has_overlay):
    image = tmp_path / "volume.img"
    create_image(image, 2**26)
    content = os.urandom(2**20)
    with running_host(image, memory_bytes=2**28, has_overlay=has_overlay) as host:
        file = (host.overlay or host.directory) / "data" / "file"
        file.parent.mkdir()
        file.write_bytes(content)

        with other_mount_namespace():
            host.reboot()
            before = host.reads()
            assert file.read_bytes() == content
            assert (host.reads() - before).bytes >= len(content)
