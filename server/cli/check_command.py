"""Implements `-t`, which validates the configuration and prints the effective settings without serving (O107)."""

import json
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from typing import Final

from server.config.model import Evaluation, Options
from server.errors import ChildError, ConfigError
from server.nats.embedded import binary
from server.nats.embedded.command import (
    CONFIG_NAME,
    ChildConfig,
    config_text,
    keys_by_line,
    replace_positions_with_keys,
)
from server.nats.embedded.output import PLAIN_LEVEL, without_secrets
from server.nats.embedded.supervisor import DIRECTORY_PREFIX, write_private
from server.node.component_options import child_config, jetstream_security, security
from store.files.temporary import TemporaryDirectory

from . import effective_config
from .printing import PROGRAM, print_output

_TIMEOUT_S: Final = 10.0

_EXPECTED_ERROR: Final = "Could not write pidfile"


def run(evaluation: Evaluation, *, as_json: bool) -> int:
    """Validate the embedded NATS server's settings, print the effective configuration, and return the exit status.

    `evaluation` has already passed this server's own validation. The configuration is printed on stdout, and warnings
    and errors on stderr.
    """
    for warning in evaluation.warnings:
        print(f"{PROGRAM}: warning: {warning}", file=sys.stderr)
    options = evaluation.options
    try:
        nats_error = "" if options.nats_urls else _nats_config_error(options)
    except (ChildError, ConfigError, OSError, subprocess.TimeoutExpired) as error:
        nats_error = str(error)
    if nats_error:
        print(f"{PROGRAM}: {nats_error}", file=sys.stderr)
        return 1
    _check_own_files(options)
    effective = effective_config.document(options)
    print_output(f"{json.dumps(effective, indent=2)}\n" if as_json else effective_config.text(effective))
    print(f"{PROGRAM}: configuration is valid", file=sys.stderr)
    return 0


def _check_own_files(options: Options) -> None:
    """Print a warning if certificate or credentials files cannot be loaded.

    This is not an error, because configurations are often tested on machines that do not have the secrets.
    """
    try:
        security(options)
        if options.jetstream.is_used:
            jetstream_security(options)
    except ConfigError as error:
        print(f"{PROGRAM}: warning: the server would not start on this machine: {error}", file=sys.stderr)


def _nats_config_error(options: Options) -> str:
    """Return the error that nats-server reports for its part of the configuration, or an empty string.

    `nats-server -t` only parses the file. The server checks its settings for consistency when it starts, so it is also
    started with a PID file that it cannot write. It then exits after those checks and before it listens, connects or
    opens JetStream (O622).
    """
    program = binary.find(options.nats_server_binary)
    config = child_config(options)
    with TemporaryDirectory(DIRECTORY_PREFIX) as directory:
        nats_error = _run(program, config, directory, "-t")
        if nats_error or _has_url_resolver(config):
            return nats_error
        # The profiler and OCSP stapling would use the network before the pid file is written.
        offline = replace(config, settings={**config.settings, "prof_port": 0, "ocsp": False})
        nats_error = _run(program, offline, directory, "--pid", str(directory))
    return "" if _EXPECTED_ERROR in nats_error else nats_error


def _has_url_resolver(config: ChildConfig) -> bool:
    """Return whether starting nats-server would contact an account server.

    The account server may be unreachable from the machine on which the configuration is tested.
    """
    resolvers = (value for key, value in config.settings.items() if key.endswith("resolver"))
    return any(isinstance(value, str) and "url" in value.lower() for value in resolvers)


def _run(program: Path, config: ChildConfig, directory: Path, *arguments: str) -> str:
    """Run nats-server with `config` until it exits. Return its output if it failed, otherwise an empty string."""
    path = directory / CONFIG_NAME
    text = config_text(config, str(directory))
    write_private(path, text)
    result = subprocess.run(  # noqa: S603  the operator chose the program
        [program, *arguments, "-c", path],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        errors="backslashreplace",
        timeout=_TIMEOUT_S,
        check=False,
    )
    if not result.returncode:
        return ""
    output, _, _panic_trace = f"{result.stdout}{result.stderr}".partition("\ngoroutine ")
    message = replace_positions_with_keys(without_secrets(PLAIN_LEVEL, output.strip()), keys_by_line(text))
    return message or f"{program} exited with status {result.returncode}"
