"""Runs pytest with the given arguments, in processes that resemble those on macOS with Apple silicon."""

import os
import sys
from pathlib import Path

from tests.support.clients.builds import shared_library

DIRECTORY = Path(__file__).resolve().parent

if __name__ == "__main__":
    variables = {"PYTHONPATH": str(DIRECTORY), "LD_PRELOAD": str(shared_library(DIRECTORY / "page_size.c"))}
    os.execve(sys.executable, [sys.executable, "-m", "pytest", *sys.argv[1:]], os.environ | variables)
