"""Checks on import that nats-py is intact, and otherwise names the command that repairs it.

asyncio-nats-client, which the server and asyncio-nats-streaming require, also installs the package `nats`. Installing
it overwrites files of nats-py, and uninstalling it removes them.
"""

from __future__ import annotations

import shlex
import sys


def _is_intact() -> bool:
    try:
        from nats.aio.client import Client  # noqa: PLC0415  may fail
        from nats.aio.errors import NatsError  # noqa: PLC0415
        from nats.errors import Error  # noqa: PLC0415
    except (ImportError, AttributeError):
        return False
    return hasattr(Client, "jetstream") and issubclass(NatsError, Error)


def _repair_command() -> str:
    """Return the command that reinstalls the same version of nats-py. An environment made by uv has no pip."""
    from importlib import metadata  # noqa: PLC0415  slow to import

    python = shlex.quote(sys.executable) if sys.platform != "win32" else f'"{sys.executable}"'
    found = next(iter(metadata.distributions(name="nats-py")), None)
    is_uv = found is not None and (found.read_text("INSTALLER") or "").strip() == "uv"
    install = f"uv pip install --python {python}" if is_uv else f"{python} -m pip install"
    return f"{install} --force-reinstall --no-deps nats-py" + (f"=={found.version}" if found else "")


if not _is_intact():
    raise ImportError(
        "nats-py is missing, or asyncio-nats-client has overwritten or removed its files. "
        f"To repair it, run: {_repair_command()}"
    )
