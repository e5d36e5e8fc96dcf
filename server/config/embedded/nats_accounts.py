"""Reads which accounts the operator's NATS settings define. Pure."""

from collections.abc import Mapping
from typing import Final

from server.config.syntax.nats_tree import OPERATOR_KEYS, Variable, lower_keys

GLOBAL_ACCOUNT: Final = "$G"
"""The account of all clients that belong to no other."""

_DEFAULT_SYSTEM_ACCOUNT: Final = "$SYS"


def system_account(settings: Mapping[str, object]) -> str | None:
    """Return the name of the system account, or None if only an operator's JWT may name it."""
    keys = lower_keys(settings)
    if name := keys.get("system_account") or keys.get("system"):
        return str(name)
    return None if keys.keys() & OPERATOR_KEYS else _DEFAULT_SYSTEM_ACCOUNT


def stream_accounts(settings: Mapping[str, object]) -> frozenset[str] | None:
    """Return the accounts that can have streams, or None in operator mode, where the settings do not list them.

    NATS gives the global account JetStream only as long as there is no other account besides the system account.
    """
    keys = lower_keys(settings)
    if keys.keys() & OPERATOR_KEYS:
        return None

    section = keys.get("accounts")
    listed = section if isinstance(section, Mapping | list | tuple) else ()
    names = {str(name) for name in listed if not isinstance(name, Variable)} - {system_account(settings)}
    return frozenset(names or {GLOBAL_ACCOUNT})
