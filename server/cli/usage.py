"""Builds the output of `--help`, `--help_tls` and `--version` (O11, O12). Pure."""

from typing import Final

from server.config.flag_kind import FlagKind
from server.config.table.file_keys import TLS
from server.config.table.option_table import SECTIONS
from server.version import VERSION

from .flag_table import FLAGS
from .flags import Flag
from .printing import PROGRAM

_SHORT_WIDTH: Final = 6
"""Width of the column for the short option name and its comma, in characters. It aligns the long names."""

_OPTION_WIDTH_MIN: Final = 36
"""Minimum width of the column for option names and types, in characters. A section with long names uses more."""


def usage_text() -> str:
    lines = ["", f"Usage: {PROGRAM} [options]"]
    for section in SECTIONS:
        lines += ["", f"{section}:", *_section_lines([flag for flag in FLAGS if flag.section == section])]
    lines += ["", f"To import data from NATS Streaming Server, see: {PROGRAM} import --help"]
    lines += [f"To go back to it, see: {PROGRAM} export --help"]
    return "\n".join(lines) + "\n"


def version_line(nats_version: str) -> str:
    """Return the output of `--version`. `nats_version` is the version of the nats-server executable, or `none`."""
    return f"{PROGRAM} version {VERSION}, nats-server: {nats_version}"


def tls_text(nats_help: str) -> str:
    """Return the output of `--help_tls` (O13): this server's TLS keys, followed by `nats_help` from nats-server."""
    rows = [(" ".join(key.names), key.meaning) for key in TLS.keys]
    width = 2 + max(len(names) for names, _ in rows)
    return "\n".join(
        (
            "",
            f"{TLS.meaning}: the tls section inside streaming in a configuration file",
            "",
            *(f"    {names:<{width}}{meaning}" for names, meaning in rows),
            "",
            "    streaming {",
            "      tls {",
            '        client_cert: "./certs/client-cert.pem"',
            '        client_key:  "./certs/client-key.pem"',
            '        client_ca:   "./certs/ca.pem"',
            "      }",
            "    }",
            "",
            "TLS of the embedded NATS server: the tls section outside streaming, and the options --tls, --tlscert,",
            "--tlskey, --tlsverify and --tlscacert. The NATS server's TLS help follows.",
            "",
            nats_help,
        )
    )


def names_and_type(flag: Flag) -> str:
    """Format the names and value type of `flag`, as in `-cid, --cluster_id <string>`."""
    return ", ".join(flag.dashed(name) for name in flag.names) + _type(flag)


def _section_lines(flags: list[Flag]) -> list[str]:
    columns = [_names_column(flag) for flag in flags]
    width = max(_OPTION_WIDTH_MIN, 1 + max(map(len, columns)))
    return [
        f"    {names:<{width}}{flag.meaning}{f' (default: {flag.default})' if flag.default else ''}"
        for flag, names in zip(flags, columns, strict=True)
    ]


def _names_column(flag: Flag) -> str:
    short, *others = [flag.dashed(name) for name in flag.names]
    if short.startswith("--"):
        return f"{'':{_SHORT_WIDTH}}{names_and_type(flag)}"
    if others:
        return f"{short + ',':<{_SHORT_WIDTH}}{', '.join(others)}{_type(flag)}"
    return names_and_type(flag)


def _type(flag: Flag) -> str:
    """Return the placeholder after a flag in the help, such as ` <int>`. For a boolean it is joined with `=` (O2)."""
    if not flag.placeholder:
        return ""
    return f"=<{flag.placeholder}>" if flag.kind is FlagKind.BOOL else f" <{flag.placeholder}>"
