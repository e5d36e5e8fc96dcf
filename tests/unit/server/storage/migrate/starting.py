"""Runs the takeover as the start of a standalone server does."""

from contextlib import closing

from server.config.models.model import Options
from server.storage.directory.location import find_data_paths
from server.storage.migrate.takeover import Takeover
from tests.support.stores.imported_data import QUIET, imported


def start(directory, **options):
    """Return the sequences that a server would serve, by channel."""
    with closing(Takeover(Options(store="FILE", dir=str(directory), **options))) as files:
        if files.begin():
            files.read()
            files.import_data(QUIET, others=tuple)
    return {name: list(found) for name, found in imported(find_data_paths(directory).path)[1].items()}
