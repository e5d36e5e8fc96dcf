"""Reaping zombie processes. The test runs in a separate process, because the reaper inspects all children."""

import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[4]

PROGRAM = """
import os
from server.runtime.orphans import CHECK_INTERVAL_S, orphan_reaper
from tests.support.clocks.moved_loop import MovedLoop

def dead_child():
    child = os.fork()
    if not child:
        os._exit(0)
    os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)
    return child

def is_there(child):
    return os.path.exists(f"/proc/{child}")

loop = MovedLoop()
orphans = orphan_reaper(loop)
orphans.run_now()                   # without any child
children = [dead_child(), dead_child()]
loop.move(CHECK_INTERVAL_S)
print(*map(is_there, children))     # seen once: somebody may be about to wait for them
loop.move(CHECK_INTERVAL_S * 2)
print(*map(is_there, children))
orphans.stop()
orphans.stop()
last = dead_child()
loop.move(CHECK_INTERVAL_S * 3)
print(is_there(last), *loop.errors)
"""


@pytest.mark.linux
def test_zombies_are_reaped_on_the_second_check_and_not_after_stop() -> None:
    done = subprocess.run([sys.executable, "-c", PROGRAM], cwd=ROOT, capture_output=True, text=True, check=True)
    assert done.stdout.splitlines() == ["True True", "False False", "True"]
