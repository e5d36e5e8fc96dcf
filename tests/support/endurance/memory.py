"""Measures the memory that a Python process uses, without the free memory that glibc's malloc keeps.

Each of malloc's arenas keeps freed memory for reuse, so resident memory can rise for an hour although nothing leaks.
"""

import os
import re
import signal
from pathlib import Path
from typing import Final

from tests.support.servers.processes import wait_until

HEAP_BYTES: Final = 64 << 20
"""The size and the alignment of the address range of each heap in malloc's further arenas."""

_MAPPING: Final = re.compile(
    r"^(?P<start>[0-9a-f]+)-(?:\S+ ){4}\d+ *(?P<name>.*?)$.*?^Anonymous: *(?P<resident>\d+).*?^Swap: *(?P<swap>\d+)",
    re.MULTILINE | re.DOTALL,
)


class MemoryProbe:
    """Measures a process that was started with `variables`. The process writes its answers to `report_file`."""

    def __init__(self, report_file: Path) -> None:
        self._report_file = report_file
        self.variables = {"PYTHONPATH": str(Path(__file__).with_name("probe")), "MALLOC_REPORT_FILE": str(report_file)}

    def used_bytes(self, pid: int) -> int:
        """Return the allocated part of malloc's heaps plus all other anonymous memory, such as Python's arenas."""
        self._report_file.write_text("")
        os.kill(pid, signal.SIGURG)
        wait_until(lambda: self._report_file.read_text().endswith("\n"), "malloc's statistics")
        return int(self._report_file.read_text()) + _bytes_outside_heaps(Path(f"/proc/{pid}/smaps").read_text())


def _bytes_outside_heaps(smaps: str) -> int:
    total_kib = 0
    for mapping in _MAPPING.finditer(smaps):
        is_further_heap = not mapping["name"] and int(mapping["start"], 16) % HEAP_BYTES == 0
        if mapping["name"] != "[heap]" and not is_further_heap:
            total_kib += int(mapping["resident"]) + int(mapping["swap"])
    return total_kib << 10
