"""Predicts whether JetStream can reserve a stream's new `max_bytes`, because its API has no dry run. Pure.

JetStream checks an update against the limits of the account, and against that of a NATS server. The account's
information shows only the former. What is unknown counts as free, so a predicted refusal is certain.
"""

from typing import Final

from server.config.embedded.nats_jetstream import Identity, mirrors_to_embedded
from server.config.models.model import Options
from server.config.syntax.nats_tree import lower_keys
from server.errors import Cause, ServerError
from server.extensions.jetstream.client.streams import Info, nats_version
from server.protocol.migration_requests import Reservation

REPLICAS_COUNT_SINCE: Final = (2, 15)
"""The first version of NATS that charges an account without tiers for each replica of the updated stream."""

_SERVER_LIMIT_NAMES: Final = ("max_file_store", "max_file")
_SIGN_BIT: Final = 1 << 63


def server_limit(options: Options) -> int | None:
    """Return the configured `max_file_store` if the embedded NATS server stores all streams, and otherwise None."""
    if not mirrors_to_embedded(options) or Identity.of(options) != Identity():
        return None
    section = lower_keys(options.nats_settings.get("jetstream"))
    return next((size for name in _SERVER_LIMIT_NAMES if isinstance(size := section.get(name), int) and size > 0), None)


def reservations(account: Info, config: Info, max_bytes: int, max_file_store: int | None) -> list[Reservation]:
    """Return what raising or lowering a stream's limit to `max_bytes` takes from each known storage limit.

    `account` is the reply to `$JS.API.INFO`. Raises ServerError if the account allows no stream of that size.
    """
    replicas = config["num_replicas"]
    kind = "storage" if config["storage"] == "file" else "memory"
    tier_name = f"R{replicas}" if account.get("tiers") else ""
    tier = account.get("tiers", {}).get(tier_name, account)
    limits = tier["limits"]
    if 0 < (largest := limits.get(f"{kind}_max_stream_bytes", 0)) < max_bytes:
        text = f"the NATS account allows at most {largest} bytes per stream: pass that as --max-bytes"
        raise ServerError(text, Cause.SETTING)

    # The account's information counts each stream once, whatever its replicas.
    former_bytes = max(config["max_bytes"], 0)
    domain = account.get("domain", "")
    found = []
    if (account_limit := limits[f"max_{kind}"]) >= 0:
        copies = replicas if not tier_name and nats_version(config) >= REPLICAS_COUNT_SINCE else 1
        needed = copies * max_bytes - former_bytes
        free = account_limit - _reserved(tier, kind)
        found.append(Reservation(limit=f"{domain}/account/{kind}/{tier_name}", free=free, needed=needed))
    if max_file_store is not None and kind == "storage":
        free = max_file_store - _reserved(account, kind)
        found.append(Reservation(limit=f"{domain}/server", free=free, needed=max_bytes - former_bytes))
    return found


def _reserved(usage: Info, kind: str) -> int:
    reserved: int = usage.get(f"reserved_{kind}", 0)
    # NATS 2.10 adds -1 for each unlimited stream to an unsigned number.
    return reserved if reserved < _SIGN_BIT else 0
