"""Generates the configuration file reference from the key tables, the parser and the reload rules."""

from collections.abc import Iterable, Mapping
from typing import Final

from server.cli.flag_table import FLAGS
from server.config.models.model import Options
from server.config.syntax import grammar
from server.config.table import file_keys
from server.config.table.file_keys import CHANNELS_NAMES, CLUSTER, KEYS, SECTIONS, Key, KeyType, Section
from server.config.table.option_table import BY_TARGET
from server.node.reload.reloader import plan

from .markdown import block, check_described, code, codes, head, table
from .options import NO_EFFECT, names, state

NAME: Final = "configuration.md"

EXAMPLE: Final = """\
http: 8222                                  # monitoring: a NATS key that this server uses
max_payload: 2MB                            # any other NATS key is passed to the NATS server
streaming {
  cluster_id: orders
  store: file
  dir: /data/store
  store_limits {
    max_msgs: 0                             # unlimited
    max_bytes: 10GB
    max_age: "24h"
    channels {
      ">":           { max_subs: 50 }
      "audit.>":     { max_age: "720h" }
      "audit.login": { max_msgs: 1000 }
    }
  }
}
"""
"""A complete configuration file, which the page uses to explain how limits are inherited."""

_FILES: Final = """\
## Where settings are read from

| options | NATS server, monitoring, log | streaming |
|---|---|---|
| `-c FILE` or `-sc FILE` | FILE | FILE |
| `-c FILE -sc OTHER` | FILE | OTHER |

Streaming settings belong in the `streaming` map, and all keys outside it configure the NATS server. If a file has no
`streaming` map, its keys are read as both kinds of settings. In that case, `cluster` and `tls` are treated as streaming
settings only if they contain keys from the tables below.

Command line options take precedence over the file. You can [check a file](../operate/configure.md) with `-t`. An
unknown key causes a warning that suggests the closest key or the correct block. A value of the wrong type prevents the
server from starting. Both messages include the file, line and column.
"""

_GRAMMAR: Final = f"""\
## Grammar

Files use the NATS configuration syntax:

- Write `key value`, `key: value` or `key = value`. An entry ends at a line break, `,` or `;`. Maps are written as
  `{{ … }}`. Keys are case-insensitive. If a key is repeated, the last value is used, with a warning if
  one file has different values.
- Comments begin with `#` or `//`.
- Arrays are written as `[a, b]`, or with one item per line.
- Strings do not need quotes. `"…"` supports the escapes `\\t \\n \\r \\" \\\\ \\xHH`, and `'…'` supports none. A
  multi-line string begins with `(` and ends at a line that contains only `)`.
- Numbers may have a case-insensitive suffix: `k m g t p e` for powers of 1000, and `KB MB GB TB PB EB` (or `Ki`, `KiB`)
  for powers of 1024. Digit separators are not allowed: write `10000`, not `10,000`.
- **Quote durations**, because an unquoted `10m` means ten million. The units are `ns us ms s m h d`.
- A number or boolean may be quoted.
- Paths are not expanded as in a shell, so `~/data` is in a directory named `~`, and causes a warning.
- Typographic characters in text pasted from a web page, such as curly quotes and non-breaking spaces, are read as their
  plain equivalents. Inside straight quotes, invisible characters and curly quotes are kept, with a warning.
- `$NAME` expands to the value of an earlier key `NAME` in the same map or an enclosing map, or else to the environment
  variable `NAME`. The result is parsed like any value in the file. To keep a password or a number as a string,
  include quotes in the variable: `NAME='"0123"'`. Variables are not expanded inside quotes.
- `include PATH` inserts another file. The path is relative to the including file. The included file can use only its
  own variables and environment variables.
- A configuration is limited to {grammar.NESTING_MAX} levels of maps and arrays, {grammar.INCLUDES_MAX} levels of
  includes, {grammar.INCLUDED_FILES_MAX:,} includes in all and {grammar.TEXT_MAX >> 20} MiB of text.

Examples of values:
"""

_SAMPLES: Final = (
    "512",
    "1k",
    "8KB",
    "64mb",
    "1m",
    '"1m"',
    "1h",
    "2h45m",
    "yes",
    '"yes"',
    "1.5",
    "127.0.0.1:4222",
    "$SIZE",
)
"""Sample values. The page shows how the parser reads each of them."""

_ENVIRON: Final = {"SIZE": "2MB"}

_TYPES: Final[Mapping[KeyType, str]] = {
    KeyType.STRING: "string",
    KeyType.BOOL: "boolean",
    KeyType.INTEGER: "integer",
    KeyType.DURATION: "duration",
    KeyType.DURATIONS: "array of durations",
    KeyType.STRINGS: "array of strings",
    KeyType.URLS: "array of strings, or one string with commas",
    KeyType.STORE: "string",
}

_CHANNELS: Final = f"""\
### Per-channel limits

In `store_limits`, the map {codes(CHANNELS_NAMES[:1])} (aliases: {codes(CHANNELS_NAMES[1:])}) has one entry
per channel or pattern. `*` matches one token, and a final `>` matches one or more tokens. Quote names that contain
wildcards. An entry accepts all [keys of `store_limits`](#section-store_limits) except `max_channels`.
"""

_INHERITANCE: Final = """\
If several entries match a channel, each limit comes from the most specific entry that sets it, or from `store_limits`
if no entry does. Entries are compared token by token from the left: a literal token is more specific than `*`, and `*`
is more specific than `>`. An entry also inherits from broader entries that match its own name. For example, `foo.>`
inherits from `*.*`.

In the following example, `audit.login` keeps at most 1000 messages and 10 GiB, keeps each message for 720 hours, and
allows 50 subscriptions:
"""

_OWN: Final = """\
## NATS keys that act on this server

These keys belong outside `streaming`. Those that also apply to the embedded NATS server are passed on to it.
"""

_CHILD: Final = """\
## NATS keys passed to the embedded NATS server

These keys belong outside `streaming`. They are passed on unchanged after variables and includes have been resolved, and
are described in the NATS documentation. If the NATS server rejects one, startup fails with its error message.

- If `authorization` defines a single user or token, this server connects with those credentials. With several users or
  accounts, set this server's credentials in `streaming` or on the command line.
- The certificate in `tls` is also used for HTTPS monitoring.
- A key that is not listed on this page is ignored with a warning.
"""

_RELOAD: Final = """\
## What a reload changes

SIGHUP or `-sl reload` makes the server read its configuration files and certificates again. The options that it was
started with still take precedence. The log reports the result:

- `Reloaded: …` lists the changes that were applied.
- `Reload: changes that need a restart are ignored: …` lists the changes that were not applied.
- `Reload: …` at level `[ERR]` gives the reason why the reload has failed.

`-sl reload` waits up to 60 seconds for the result, and prints its errors and warnings. It exits with 1 if a file or a
certificate is rejected, a certificate is outside its validity, the next start would fail, or no result arrives.
A reload that introduces a change that needs a restart applies the others, and exits with 1 too. Later reloads only warn
of that change, and so does `stan-admin status`. If `systemctl reload` fails, the server keeps running.
The command needs the server's local socket, so run it on Linux, in the server's container, as the server's user
or as root. Without that socket, it only sends SIGHUP, says so, and exits with 0.

A reload changes nothing if a file is invalid, or if it adds an unknown key to `store_limits`, because a mistyped limit
can remove messages. The embedded NATS server keeps its settings and certificates if the new ones would deny this server
its login or its subjects. A reload also makes [the checks of `-t`](../operate/configure.md#what-the-check-covers),
except for the encryption key. If only those fail, **the changes still apply**, so you can always revoke a user.

With an external NATS server, log levels and limits are reloaded, but credentials are not.
"""

LEVELS, LIMITS, NATS_SERVER, RESTART = "log levels", "limits", "NATS server", "needs a restart"

_RELOAD_TEXTS: Final[Mapping[str, str]] = {
    LEVELS: "Applied immediately",
    LIMITS: (
        "Applied immediately, including to existing channels. In a cluster the leader's limits apply, so reload every "
        "node"
    ),
    NATS_SERVER: "Applied by the embedded NATS server. If it cannot reload a setting, the log gives the reason",
    RESTART: "Ignored until the next restart, as is `max_payload`",
}

_SETTINGS: Final = {
    "nats_settings": "all keys in the list above except `max_payload`, and the options that set them",
    "demands_login": "whether authentication is required",
}
"""Descriptions for the settings that have no user-visible name."""


def page(child_keys: Iterable[str] = file_keys.CHILD_KEYS) -> str:
    """Render the page. Raises FaultError if an effect of a reload has no description."""
    address_rows = [
        (code(name), "string or integer", meaning) for name, (_, _, meaning) in file_keys.ADDRESS_KEYS.items()
    ]
    own_rows = [(codes(key.names), _TYPES[key.type], _meaning(key)) for key in file_keys.OWN_KEYS]
    return "\n".join(
        (
            head("Configuration files", "server/config/ and server/node/reload/reloader.py"),
            "For command line options, see [options.md](options.md).\n",
            _FILES,
            _GRAMMAR,
            table(("written", "read as"), [(code(one), _read(one)) for one in _SAMPLES]),
            f"## Keys of `streaming`\n\n{_keys(KEYS)}",
            *(f"### Section `{section.names[0]}`\n\n{_section(section)}" for section in SECTIONS),
            _CHANNELS,
            _INHERITANCE,
            block(EXAMPLE),
            _OWN,
            table(("key", "type", "meaning"), [*own_rows, *address_rows]),
            "An address is either a port number or `host:port` in quotes.\n",
            _CHILD,
            f"{codes(sorted(child_keys))}\n",
            _RELOAD,
            _reload(),
        )
    )


def effect_of_reload(name: str) -> tuple[str, str]:
    """Return how a reload handles a change to this `Options` field, and the name that log messages use for it."""
    old = Options.model_construct()
    new = old.model_copy(update={name: {"changed": object()}})
    steps = plan(old, new)
    if steps.ignored:
        return RESTART, next(iter(steps.ignored))
    if steps.changes_levels:
        return LEVELS, name
    return (LIMITS if steps.changes_limits else NATS_SERVER), name


def _section(section: Section) -> str:
    others = f" Aliases: {codes(section.names[1:])}." if section.names[1:] else ""
    more = (
        " If you set any of the four timeouts, the others default to `2s`, `2s`, `1s` and `100ms`."
        " The server reports inconsistent timeouts at startup."
        if section is CLUSTER
        else ""
    )
    return f"{section.meaning}.{others}{more}\n\n{_keys(section.keys)}"


def _keys(keys: Iterable[Key]) -> str:
    rows = [
        (
            code(key.names[0]),
            codes(key.names[1:]),
            _TYPES[key.type],
            code(BY_TARGET[key.target].default if key.target else ""),
            _meaning(key),
        )
        for key in keys
    ]
    return table(("key", "aliases", "type", "default", "meaning"), rows)


def _meaning(key: Key) -> str:
    """Link to the options that set the same target, and describe the key only if that adds to their help text."""
    flags = [flag for flag in FLAGS if key.target and flag.target == key.target]
    if not flags:
        return key.meaning

    links = ", ".join(f"[{names(flag)}](options.md#{flag.section.lower().replace(' ', '-')})" for flag in flags)
    is_repeated = flags[0].meaning.startswith(key.meaning.replace("`", ""))
    if is_repeated and state(flags[0]) != NO_EFFECT:
        return f"See {links}"
    return f"{key.meaning} ({links})"


def _read(text: str) -> str:
    """Describe the type and value that the parser reads from `text`."""
    value = grammar.parse_file("sample", _ENVIRON, lambda _path: f"key: {text}\n").root.entries["key"].value
    more = f", with {', '.join(f'{name}={content}' for name, content in _ENVIRON.items())}" if text[0] == "$" else ""
    match value:
        case bool():
            return f"boolean {code(str(value).lower())}{more}"
        case int():
            return f"integer {code(str(value))}{more}"
        case float():
            return f"float {code(str(value))}{more}"
        case _:
            return f"string {code(str(value))}{more}"


def _reload() -> str:
    kinds: dict[str, list[str]] = {}
    for name in Options.model_fields:
        if name == "is_isolated":  # only the environment sets it, which a reload does not change
            continue
        kind, shown = effect_of_reload(name)
        kinds.setdefault(kind, []).append(shown)
    check_described("effects of a reload", kinds, _RELOAD_TEXTS)
    rows = [
        (kind, ", ".join(_SETTINGS.get(name) or code(name) for name in kinds[kind]), text)
        for kind, text in _RELOAD_TEXTS.items()
    ]
    return table(("category", "settings (as named in the log)", "effect"), rows)
