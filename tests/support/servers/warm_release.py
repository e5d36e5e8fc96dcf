"""Imports the server of an earlier release in a fork server of `warm_python`, whose PYTHONPATH selects the release."""

import importlib
import pkgutil

import server

for found in pkgutil.walk_packages(server.__path__, "server."):
    if found.name.split(".")[1] not in ("__main__", "admin", "commands"):
        importlib.import_module(found.name)
