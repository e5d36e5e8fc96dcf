"""Preloads the server's modules in the fork server of `warm_python`, so that forked processes start quickly."""

import importlib
import pkgutil

import server
from raft.journal import writer

PROGRAMS = ("__main__", "pub", "sub", "bench")
"""The modules that are run rather than imported."""
IMPORTED_ON_DEMAND = ("store.sql.mysql", "store.sql.postgres", "rich.progress", "rich.table", "encodings.idna")

for name in (*(found.name for found in pkgutil.walk_packages(server.__path__, "server.")), *IMPORTED_ON_DEMAND):
    if name.rpartition(".")[2] not in PROGRAMS:
        importlib.import_module(name)

writer.PREPARE_IDLE_S *= 1000  # short-lived servers need not preallocate 128 MB of journal each
