"""Checks option values for copy-and-paste artifacts and for mistakes in shell expansion. Pure.

Such values only cause a warning, because existing servers may be running with them. Invisible or typographic characters
are rejected where they cannot work: in addresses and in the store type.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Final

from server.config.syntax.nats_tree import JETSTREAM_KEY_NAMES, JETSTREAM_OLD_KEY_NAMES
from server.config.syntax.pasted_text import literal_warnings, odd_character, reject_odd_characters
from server.config.table.file_keys import CHANNELS_TARGET
from server.config.targets import (
    CHILD_PREFIX,
    CONFIG_TARGET,
    DEAD_LETTERS_TARGET,
    LISTEN_TARGET,
    ROUTES_TARGET,
    SECRET_FILE_TARGET,
    STAN_CONFIG_TARGET,
)
from server.config.units import quote

from .flag_table import FLAGS

_PATHS: Final = frozenset(
    [
        "dir", "log_file", "pid_file", "ports_file_dir", "cluster.log_path",
        SECRET_FILE_TARGET, "client_tls.cert", "client_tls.key", "client_tls.ca", "file.slice_archive_script",
        CONFIG_TARGET, STAN_CONFIG_TARGET,
        *(f"{CHILD_PREFIX}{name}" for name in ("store_dir", "tls.cert_file", "tls.key_file", "tls.ca_file")),
    ]
)  # fmt: skip

_FREE_FORM: Final = (
    "login.",
    "nats_login.",
    "encryption.key",
    "sql.source",
    DEAD_LETTERS_TARGET,
    "jetstream.mirror",
    "jetstream.source",
    "jetstream.streams",
)
_SUSPICIOUS_VALUES: Final = {
    "it looks like a template's output for an unset value": re.compile(r"null|None|undefined|<nil>|<no value>"),
    "the quotes are part of the value": re.compile(r"""(["']).*\1"""),
    "the variable was not expanded": re.compile(r"\$(?:\w+|\{\w+\}|\(\w+\)).*"),
}
"""Patterns of values that are probably mistakes, keyed by their likely cause.

They only cause a warning, because existing servers may be running with them.
"""

_URLS: Final = ("nats_urls", "jetstream.url", ROUTES_TARGET, LISTEN_TARGET)
"""The names of the settings whose values are URLs. The credentials, up to the last `@`, may contain any character."""

_SECRETS: Final = ("login.password", "login.token", "encryption.key", "sql.source", *_URLS)
_NATS_SECRETS: Final = (
    "pass", "password", "token", "routes", "url", "urls", *JETSTREAM_KEY_NAMES, *JETSTREAM_OLD_KEY_NAMES,
)  # fmt: skip
"""The keys of the NATS settings, at any depth, whose values are or may contain secrets."""

_VARIABLE_IN_SECRET: Final = re.compile(
    r"""
    \$\{\w+[}:] | \$\(\w+\)
    # A password may contain a dollar sign, so $NAME must be the whole value, or a whole part of a URL or data source.
    | (?:^|[:=]|//) \$[A-Za-z_]\w* (?:$|[@&\s])
    """,
    re.VERBOSE,
)


def check(values: Mapping[str, object], keys: Mapping[str, str]) -> tuple[str, ...]:
    """Return warnings about copy-and-paste and shell mistakes in option values. Raises OptionError for fatal ones.

    `keys` has the name under which a file has set a value. A warning uses it instead of the flag's name.
    """
    return tuple(text for target, value in values.items() for text in _check_value(target, value, keys.get(target)))


def check_nats_secrets(value: object, path: tuple[str, ...] = ()) -> Iterator[str]:
    """Yield a warning for each secret with an unexpanded variable in `value`, the NATS settings below `path`."""
    if isinstance(value, Mapping):
        for key, inner in value.items():
            yield from check_nats_secrets(inner, (*path, key))
    elif isinstance(value, list):
        for item in value:
            yield from check_nats_secrets(item, path)
    elif isinstance(value, str) and path[-1].lower() in _NATS_SECRETS:
        yield from _secret_warnings(value, ".".join(path))


def _secret_warnings(text: str, name: str) -> Iterator[str]:
    """Warn of an unexpanded variable without showing any of `text`, which may be a real secret after all."""
    if not _VARIABLE_IN_SECRET.search(text):
        return
    advice = "In a configuration file, write the whole value as $NAME, without quotes or braces"
    if name.lower().endswith(JETSTREAM_KEY_NAMES):  # --encryption_key ends like one of them
        advice += ". If data is already encrypted, rotate the key, with the literal text as the old key"
    yield f"Option {name} seems to contain a variable that was not expanded, so its text is the secret. {advice}"


def _check_value(target: str, value: object, key: str | None) -> Iterator[str]:
    option = next((f"--{flag.names[-1]}" for flag in FLAGS if flag.target == target), target.rpartition(".")[2])
    if target == CHANNELS_TARGET and isinstance(value, Mapping):
        for channel in value:
            if odd := odd_character(channel):
                yield (
                    f"Channel {quote(channel)} has {odd} in its name: "
                    "the limits apply only to channel names that contain this character"
                )
    for item in value if isinstance(value, tuple) else (value,):
        if isinstance(item, str):
            yield from _check_string(target, item, option, key or option)


def _check_string(target: str, text: str, option: str, name: str) -> Iterator[str]:
    """Yield warnings that call the setting `name`. An error has `option`, by which its position is looked up."""
    if target in _SECRETS:
        yield from _secret_warnings(text, name)

    if target.startswith(_FREE_FORM):
        # Newlines around a SQL data source are stripped before use, so they need no warning.
        if odd_character(text.strip("\r\n") if target == "sql.source" else text):
            yield (
                f"Option {name} has an invisible character or a leading or trailing quotation mark, "
                "which is treated as part of the value"
            )
        if target == DEAD_LETTERS_TARGET:
            yield from _suspicious_value_warnings(text, name)
    elif target in _URLS:
        reject_odd_characters(text.rpartition("@")[2], option, "its address")
    else:
        if target in ("store", "host", "http_host"):
            reject_odd_characters(text, option)
        yield from literal_warnings(text, name, is_path=target in _PATHS)
        yield from _suspicious_value_warnings(text, name)


def _suspicious_value_warnings(text: str, name: str) -> Iterator[str]:
    for reason, pattern in _SUSPICIOUS_VALUES.items():
        if pattern.fullmatch(text):
            yield f"Option {name} is set to the literal value {quote(text)}: {reason}"
