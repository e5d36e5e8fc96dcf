"""Root writes with another user's rights, or not at all."""

import os
import subprocess
import sys

import pytest

pytestmark = pytest.mark.skipif(sys.platform != "linux" or os.geteuid() != 0, reason="changing the user needs root")

SCRIPT = """
import os, sys
from store.files.ownership import Owner, only_as
os.chdir(sys.argv[1])
with only_as(Owner(65534, 65534)):
    open("own", "w").close()
    open("roots", "w").close()
"""


@pytest.mark.parametrize(
    ("lacking", "error"), [("chown", "'roots'"), ("dac_read_search", "'roots'"), ("setuid", "as user ID 65534")]
)
def test_root_does_not_fall_back_to_its_own_rights(tmp_path, lacking, error):
    (tmp_path / "roots").touch()
    (tmp_path / "roots").chmod(0o660)
    os.chown(tmp_path, 65534, -1)
    command = ["setpriv", "--groups=0", f"--bounding-set=-{lacking}", sys.executable, "-c", SCRIPT, tmp_path]
    last_line = subprocess.run(command, capture_output=True, text=True, check=False).stderr.splitlines()[-1]
    assert last_line.startswith("PermissionError")
    assert error in last_line
