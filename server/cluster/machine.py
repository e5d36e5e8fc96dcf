"""Identifies the machine that a node runs on, so that `stan-admin groups` can spread the leaders (O802).

Host names and addresses do not identify a machine, because every container has its own. The boot ID of Linux does: the
kernel chooses it at random, and all containers on that kernel read the same value.
"""

import json
import socket
from pathlib import Path
from typing import Final

BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")


def machine_reply(group: str, node_id: str) -> bytes:
    """Return the JSON reply that describes this node's machine. `boot_id` is empty if the system has none."""
    try:
        boot_id = BOOT_ID.read_text(encoding="ascii", errors="replace").strip()
    except OSError:
        boot_id = ""
    return json.dumps({"group": group, "node_id": node_id, "host": socket.gethostname(), "boot_id": boot_id}).encode()
