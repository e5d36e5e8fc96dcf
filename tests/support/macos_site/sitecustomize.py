"""With this directory on PYTHONPATH, every Python process resembles one on macOS, including the servers of a test."""

import runpy
from pathlib import Path

# The module is loaded by its path, because a process that runs in another directory cannot import `tests`.
_module = runpy.run_path(str(Path(__file__).parents[1] / "like_macos.py"))

_module["hide_linux_files"]()
_context = _module["like_macos"]()  # without this reference, the garbage collector would undo the changes
_context.__enter__()
