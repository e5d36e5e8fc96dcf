"""Imports PySyncObj without `cryptography`, which takes 6 MiB and which only encrypted stores need.

PySyncObj uses that library for the transport that we replace, and works without it.
"""

# ruff: noqa: E402

import sys

sys.modules.setdefault("cryptography.fernet", None)  # type: ignore[arg-type]  # None makes its import fail

from pysyncobj import FAIL_REASON, SyncObj, SyncObjConf, SyncObjConsumer, replicated, syncobj
from pysyncobj.node import Node
from pysyncobj.transport import Transport

__all__ = ["FAIL_REASON", "Node", "SyncObj", "SyncObjConf", "SyncObjConsumer", "Transport", "replicated", "syncobj"]
