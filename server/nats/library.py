"""Imports asyncio-nats-client, even if nats-py is installed in the same environment (O888).

Both libraries install the package `nats`, and overwrite each other's files. The wheel therefore carries a spare copy of
asyncio-nats-client (see tools/build_hook.py), which is imported if the installed one may be damaged.
"""

import sys
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from stan_common.file_checks import exists

SPARE_PACKAGE: Final = "nats_streaming_spare"
"""The top-level directory of the wheel that contains the spare `nats`. A checkout and the image have none."""


def _directory_of(package: str) -> Path | None:
    spec = find_spec(package)
    return next(map(Path, spec.submodule_search_locations or ()), None) if spec else None


def _is_intact() -> bool:
    """Return whether `nats` has only asyncio-nats-client's files, without importing it.

    Only nats-py has `errors.py`. Uninstalling nats-py removes the files that both libraries have.
    """
    directory = _directory_of("nats")
    return directory is not None and exists(directory / "aio/client.py") and not exists(directory / "errors.py")


if not _is_intact() and (_spare := _directory_of(SPARE_PACKAGE)):
    sys.path.insert(0, str(_spare))

from nats.aio import client  # noqa: E402  depends on the search path
from nats.aio.errors import ErrAuthorization, NatsError  # noqa: E402  as above

__all__ = ["ErrAuthorization", "NatsError", "client"]
