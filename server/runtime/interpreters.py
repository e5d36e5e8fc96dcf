"""Detects scripts whose interpreter is not installed, as in an image without a shell (O946).

The kernel reports such a script as "no such file or directory", although the script itself exists.
"""

import os
import re
import shutil
import sys
from pathlib import Path
from typing import Final

from server.config.units import quote

_LINE_MAX_BYTES: Final = 256
"""The number of bytes of the `#!` line that Linux reads."""

_SHEBANG: Final = re.compile(r"#![ \t]*(?P<interpreter>[^ \t\n\0]+)(?P<argument>.*)")
_PROGRAM_NAME: Final = re.compile(r"\w[\w.-]*\r?")


def interpreter_error(program: str, search_path: str | None = None) -> str:
    """Return the reason why the interpreter of `program` cannot be started, or an empty string if none is known.

    `search_path` replaces PATH. The result is also empty if `program` is missing, unreadable or not a script.
    """
    path = shutil.which(program, path=search_path)
    if path is None or sys.platform == "win32":
        return ""
    try:
        with Path(path).open("rb") as file:
            shebang = _SHEBANG.match(os.fsdecode(file.readline(_LINE_MAX_BYTES)))
    except OSError:
        return ""
    if shebang is None:
        return ""
    interpreter = shebang["interpreter"]
    if not os.access(interpreter, os.X_OK):
        return _describe(interpreter)
    name = shebang["argument"].strip(" \t")
    if Path(interpreter).name == "env" and _PROGRAM_NAME.fullmatch(name) and not shutil.which(name, path=search_path):
        return _describe(name)
    return ""


def _describe(interpreter: str) -> str:
    if interpreter.endswith("\r"):
        return "its first line ends with a carriage return: save it with Unix line endings"
    return (
        f"its interpreter {quote(interpreter)} is not installed: use an image or host that has it, "
        f"a compiled program, or a Python script that begins with #!{sys.executable}"
    )
