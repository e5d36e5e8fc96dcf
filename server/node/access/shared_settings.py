"""Computes checksums of the settings, other than limits, that all members of a cluster should share (O1695). Pure.

The checksums are sent to the other nodes, where a NATS client may see them and could use them to test guesses. They
are therefore built only from the keys that this module names, and none of those holds a password, a token or a private
key. Never add a section as a whole: any block of the configuration can define a variable that holds a secret.

The keys and their aliases are those of nats-server's `opts.go`. That server has accepted the settings by the time they
are reported, so this module ignores invalid values instead of rejecting them.
"""

import json
import zlib
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from server.config.embedded.nats_accounts import GLOBAL_ACCOUNT
from server.config.models.jetstream import JetStreamOptions
from server.config.models.model import Options
from server.config.syntax.nats_tree import Variable, lower_keys
from server.config.units import SECOND_NS, parse_duration
from server.nats.embedded.command import public_settings
from server.node.component_options import child_config

_NAME_KEYS: Final = ("user", "username")
_DEFAULT_PERMISSION_KEYS: Final = ("default_permission", "default_permissions", "permissions")

_DEFAULT_RESPONSES_MAX: Final = 1
_DEFAULT_RESPONSE_TTL_NS: Final = 120 * SECOND_NS


class _User(NamedTuple):
    account: str
    name: str
    """The user's name or public nkey."""
    restrictions: Mapping[str, object]
    """What the user's permissions and connection types restrict. Empty if the user may do everything."""


def settings_digests(options: Options) -> dict[str, int]:
    """Return a checksum for each topic. A node with an external NATS server knows neither users nor permissions."""
    topics: dict[str, object] = {"mirrors": _mirrors_and_sources(options.jetstream)}
    if not options.nats_urls:
        settings = lower_keys(public_settings(child_config(options)))  # includes the effect of --user and --auth
        users = list(_users(settings))
        topics["users"] = [sorted((user.account, user.name) for user in users), _other_logins(settings)]
        topics["permissions"] = {user.name: user.restrictions for user in users if user.restrictions}
    return {topic: zlib.crc32(json.dumps(value, sort_keys=True).encode()) for topic, value in topics.items()}


def _mirrors_and_sources(options: JetStreamOptions) -> object:
    if not options.is_used:
        return None
    return {
        "mirror": sorted(set(options.mirror)),
        "streams": options.stream_names(),
        "sources": options.sources(),
        "subjects": options.source_subjects(),
        "prefix": options.prefix,
    }


def _users(settings: Mapping[str, object]) -> Iterator[_User]:
    authorization = settings.get("authorization")
    if name := _text(authorization, *_NAME_KEYS):
        yield _User(GLOBAL_ACCOUNT, name, {})  # default permissions apply only to a list of users
    yield from _listed_users(GLOBAL_ACCOUNT, authorization)

    accounts = settings.get("accounts")
    if isinstance(accounts, Mapping):
        for account, section in accounts.items():
            if not isinstance(account, Variable):
                yield from _listed_users(account, section)


def _listed_users(account: str, section: object) -> Iterator[_User]:
    entries = _value(section, "users")
    for entry in entries if isinstance(entries, list) else ():
        permissions = _value(entry, "permission", "permissions", "authorization")
        if permissions is None:
            permissions = _value(section, *_DEFAULT_PERMISSION_KEYS)
        connection_types = _texts(_value(entry, "allowed_connection_types", "connection_types", "clients"))

        restrictions = {
            "publish": _subject_rules(_value(permissions, "pub", "publish", "import")),
            "subscribe": _subject_rules(_value(permissions, "sub", "subscribe", "export")),
            "responses": _response_rule(_value(permissions, "publish_allow_responses", "allow_responses")),
            "connection_types": sorted({name.upper() for name in connection_types}),
        }
        name = _text(entry, *_NAME_KEYS) or _text(entry, "nkey")
        yield _User(account, name, {key: rule for key, rule in restrictions.items() if rule})


def _other_logins(settings: Mapping[str, object]) -> object:
    """Return the ways in which a client can log in without naming a configured user."""
    authorization = settings.get("authorization")
    callout = _value(authorization, "auth_callout", "auth_hook")
    return {
        "no_auth_user": _text(settings, "no_auth_user"),
        "requires_token": bool(_text(authorization, "token")),
        "has_callout": callout is not None,
        "exempt_from_callout": _texts(_value(callout, "auth_users", "users")),
    }


def _subject_rules(permission: object) -> dict[str, list[str]]:
    """Return the allowed and the denied subjects. A plain subject or list is short for `allow`."""
    section = permission if isinstance(permission, Mapping) else {"allow": permission}
    return {key: subjects for key in ("allow", "deny") if (subjects := _texts(_value(section, key)))}


def _response_rule(permission: object) -> tuple[int, int] | None:
    """Return how many responses `allow_responses` permits and for how many nanoseconds, or None if it is off."""
    if permission is not True and not isinstance(permission, Mapping):
        return None

    count = _value(permission, "max", "max_msgs", "max_messages", "max_responses")
    if not isinstance(count, int):
        count = 0
    ttl_ns = 0
    with suppress(ValueError):
        ttl_ns = parse_duration(_text(permission, "expires", "expiration", "ttl"))
    return count or _DEFAULT_RESPONSES_MAX, ttl_ns or _DEFAULT_RESPONSE_TTL_NS


def _value(section: object, *aliases: str) -> object:
    """Return the value of a key that has several names and any letter case, or None if it is absent."""
    values = lower_keys(section)
    return next((values[alias] for alias in aliases if alias in values), None)


def _text(section: object, *aliases: str) -> str:
    value = _value(section, *aliases)
    return value if isinstance(value, str) else ""


def _texts(value: object) -> list[str]:
    """Return one string or a list of strings as a sorted list without duplicates."""
    items = value if isinstance(value, list) else [value]
    return sorted({item for item in items if isinstance(item, str)})
