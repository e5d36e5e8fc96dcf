"""Generates the reference of command line options from the flag table."""

from typing import Final

from server import version
from server.cli.flag_table import FLAGS
from server.cli.flags import Flag
from server.config.models.encryption import KEY_VARIABLE, OLD_KEYS_VARIABLE
from server.config.reading import isolation
from server.config.table.channel_settings import ADDED_SETTINGS
from server.config.table.option_table import SECTIONS
from server.nats.embedded import binary
from server.runtime import systemd
from server.storage.file_access import WORKDIR_VARIABLE
from stan_common.memory_budget import LIMIT_VARIABLE
from store.compiled import PURE_PYTHON_VARIABLE

from .markdown import code, codes, head, table

NAME: Final = "options.md"

_INTRODUCTION: Final = """\
Run `nats-streaming-server`, or `tools/serve` in a checkout. [configuration.md](configuration.md) lists the equivalent
configuration file keys.

- An option can have one dash or two. Its value is the next argument, or follows `=`: `-store file`, `--store=file`.
- A boolean option accepts a value only after `=`: `--clustered`, `--clustered=false`.
- Durations need a unit: `30s`, `1.5h`, `2h45m`, `7d`.
- Sizes may have a suffix: `1k` is 1000, and `1KB` is 1024. The suffixes `m`, `g`, `t`, `p` and `e` work the same way.
- A path that begins with an unexpanded `~` is rejected. The shell does not expand it in `--dir=~/data`. For a directory
  that is really named `~`, write `./~/data`.
- A list is a single argument with commas: `--cluster_peers a,b,c`.
- If an option is repeated, the last value is used. `-mb` takes precedence over `--max_bytes`, and `-SDV`, `-DV`, `-VV`
  and `-DVV` take precedence over the individual options that they combine.
- Option parsing stops at the first argument that is not an option. `version` and `help` also work without dashes.

Every option of the original is accepted. The server logs a warning for those that have no effect.
Options marked *new* do not exist in the original.
"""

WORKS, NO_EFFECT, NEW = "works", "no effect", "new"

NEW_NAMES: Final = frozenset(
    {
        "ack_flush_interval",
        "allow_data_requests",
        "cluster_group",
        "cluster_secret_file",
        "console_payloads",
        "file_compress",
        "file_scrub_interval",
        "json",
        "log_json",
        "pacing",
        "print_nats_config",
        *(setting.key for setting in ADDED_SETTINGS),
    }
)

_STATUS: Final = """\
## Exit status

| status | when |
|---|---|
| 0 | `help`, `version`, `-t` with a valid configuration, `-sl`, SIGINT, SIGQUIT, or a leader left its cluster |
| 1 | an invalid option, a startup failure, a fatal error, or `-sl` has failed, as after a rejected reload |
| 143 | SIGTERM |
"""

_VARIABLES: Final = {
    binary.VARIABLE: "Path of the nats-server executable to run instead of the installed one",
    KEY_VARIABLE: "The encryption key. It takes precedence over `--encryption_key`, but does not enable encryption",
    OLD_KEYS_VARIABLE: (
        "Previous encryption keys, one per line. Data that one of them unlocks is readable with the new key afterwards"
    ),
    LIMIT_VARIABLE: "The memory to which caches and buffers are sized, such as `256MB`. Default: the cgroup's limit",
    version.COMMIT_VARIABLE: "The commit to report in the log and metrics, if the build did not record one",
    WORKDIR_VARIABLE: "Set by the default image. Set it empty to allow new data at any relative path",
    isolation.DIRECTORY_VARIABLE: "Set by [`stan.testing`](../operate/testing.md#your-own-configuration)",
    PURE_PYTHON_VARIABLE: "Set to 1 to use the Python inner loop even if the compiled one is installed",
    systemd.SOCKET_VARIABLE: (
        "Set by systemd (`Type=notify`). The socket on which the server reports startup, readiness, reload and shutdown"
    ),
    systemd.WATCHDOG_VARIABLE: (
        "Set by systemd (`WatchdogSec=`). The watchdog timeout in microseconds. A healthy server sends two keep-alive "
        "notifications per timeout period"
    ),
    systemd.WATCHDOG_PID_VARIABLE: "Set by systemd. The ID of the process that must send the keep-alive notifications",
}
"""The environment variables that the server reads, with their descriptions."""


def page() -> str:
    """Render the page."""
    sections = [f"## {section}\n\n{_options(section)}" for section in SECTIONS]
    variables = table(("variable", "meaning"), [(code(name), meaning) for name, meaning in _VARIABLES.items()])
    return "\n".join(
        (
            head("Command line options", "server/cli/flag_table.py"),
            _INTRODUCTION,
            *sections,
            _STATUS,
            f"## Environment variables\n\n{variables}",
            "A configuration file can use [any other variable](configuration.md#grammar).\n",
        )
    )


def names(flag: Flag) -> str:
    """Return all names of an option, spelled as in the help text."""
    return codes(flag.dashed(name) for name in flag.names)


def state(flag: Flag) -> str:
    """Classify an option as working, without effect, or new, based on its entry in the flag table."""
    if flag.meaning.startswith("No effect"):
        return NO_EFFECT
    return WORKS if NEW_NAMES.isdisjoint(flag.names) else NEW


def _options(section: str) -> str:
    rows = [
        (
            names(flag) + (" (*new*)" if state(flag) == NEW else ""),
            code(flag.placeholder),
            code(flag.default),
            flag.meaning,
        )
        for flag in FLAGS
        if flag.section == section
    ]
    return table(("option", "value", "default", "meaning"), rows)
