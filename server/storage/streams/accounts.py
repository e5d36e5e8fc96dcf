"""Keeps a change of the NATS accounts from hiding streams (O1308).

JetStream stores streams by account, and silently ignores those of an account that no longer exists. Clients then find
no consumers, and mirrors create new streams. The accounts of the last start or reload are therefore recorded.
"""

import json
from collections import Counter
from contextlib import suppress
from pathlib import Path

from server.config.embedded.nats_accounts import GLOBAL_ACCOUNT
from server.config.units import quote
from server.errors import DataError

from .identity import MOVE_MANUAL
from .layout import ACCOUNTS_FILE, SUBDIRECTORY, account_of, streams


def check_accounts(directory: Path, configured: frozenset[str]) -> None:
    """Raise DataError if an account that has streams in `directory` was configured last time, and is not any more."""
    counts = Counter(map(account_of, streams(directory)))
    previous = recorded_accounts(directory)
    if previous is None:
        # Earlier releases kept no record. If a configured account has streams, the global one was given up before.
        previous = configured if configured & counts.keys() else frozenset({GLOBAL_ACCOUNT})

    if missing := sorted((previous - configured) & counts.keys()):
        raise DataError(_refusal(directory, missing[0], counts[missing[0]]))


def _refusal(directory: Path, account: str, count: int) -> str:
    if account == GLOBAL_ACCOUNT:
        advice = "NATS disables JetStream in that account once there are others, but adding only a system account works"
    else:
        advice = "restore that account under its former name"
    return (
        f"JetStream directory {quote(str(directory))} has streams ({count}) of the account {quote(account)}, which"
        f" would be inaccessible with these accounts, as would their consumers: {advice}. To move them to another"
        f" account, see {MOVE_MANUAL}. To continue without them, stop the server and move"
        f" {quote(str(directory / SUBDIRECTORY / account))} out of the JetStream directory"
    )


def recorded_accounts(directory: Path) -> frozenset[str] | None:
    """Return the recorded accounts, or None if there is no record, or a power failure has damaged it."""
    with suppress(FileNotFoundError, ValueError, TypeError, KeyError):
        return frozenset(json.loads((directory / ACCOUNTS_FILE).read_bytes())["accounts"])
    return None


def record_accounts(directory: Path, accounts: frozenset[str]) -> None:
    file = directory / ACCOUNTS_FILE
    with suppress(OSError):  # a server must be able to start on a full disk
        if recorded_accounts(directory) != accounts:
            file.with_suffix(".new").write_text(json.dumps({"accounts": sorted(accounts)}) + "\n", "utf-8")
            file.with_suffix(".new").replace(file)
