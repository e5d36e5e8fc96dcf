"""Decides whether this process runs the compiled inner loops or their Python implementations.

Each C file `_<name>.c` has a Python module `<name>.py` beside it with the same functions, which is its reference and
its fallback. Only `_crash.c` has none, because Python cannot do its work. The build compiles either all C files or
none, so it is enough to try importing one.
"""

import os
from importlib import import_module
from pathlib import Path
from typing import Final

from store import build_record

PURE_PYTHON_VARIABLE: Final = "STAN_PURE_PYTHON"
"""The environment variable that forces the Python implementations, if it is neither empty nor 0."""


def _is_built() -> bool:
    if not build_record.is_current(Path(__file__).parents[1]):
        return False
    try:
        import_module("store.entries._packing")
    except ImportError:
        return False
    return True


IS_PYTHON_FORCED: Final = os.environ.get(PURE_PYTHON_VARIABLE, "") not in {"", "0"}
IS_COMPILED: Final = not IS_PYTHON_FORCED and _is_built()
