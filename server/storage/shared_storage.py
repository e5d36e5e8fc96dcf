"""Checks whether the data directory is on a network file system, and warns the operator about it (O460)."""

import logging
from pathlib import Path

from server.config.model import Options
from server.config.units import quote
from server.errors import DataError
from store.files.volume import mount_of

logger = logging.getLogger(__name__)


def check_shared_storage(options: Options) -> None:
    """Log a warning if the data directory is on a network file system.

    In an FT group, raise DataError if the mount's locks are not visible to other machines.
    """
    if options.store != "FILE":
        return
    directory = Path(options.dir)
    try:
        mount = mount_of(directory)
    except OSError:
        return
    if mount is None or not mount.is_network:
        return
    if options.ft_group and mount.local_lock_option:
        raise DataError(
            f"{quote(str(mount.point))} is mounted with {mount.local_lock_option}: other machines cannot see the"
            " store's lock, so two servers could write to the store; mount it without this option"
        )
    logger.warning(
        "%s is on a network file system (%s): the safety of acknowledged messages depends on its locking and fsync",
        quote(str(directory)),
        mount.file_system,
    )
