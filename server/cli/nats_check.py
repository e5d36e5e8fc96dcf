"""Has the nats-server program check its part of the configuration (O622, O824)."""

import re
import subprocess
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

from server.config.models.model import Evaluation, Options
from server.errors import ChildError, ConfigError
from server.nats.embedded import binary
from server.nats.embedded.command import CONFIG_NAME, ChildConfig, config_text
from server.nats.embedded.output import PLAIN_LEVEL, without_secrets
from server.nats.embedded.positions import keys_by_line, replace_positions_with_keys
from server.nats.embedded.starting import DIRECTORY_PREFIX, write_private
from server.node.component_options import child_config
from store.files.temporary import TemporaryDirectory

_TIMEOUT_S: Final = 10.0

_EXPECTED_ERROR: Final = "Could not write pidfile"

_UNKNOWN_KEY: Final = re.compile(r'configuration, key "([^"]+)": unknown field "([^"]+)"$', re.MULTILINE)


def without_unknown_keys(evaluation: Evaluation) -> Evaluation:
    """Remove the keys inside NATS sections that nats-server would refuse as unknown, with a warning for each (O824).

    The original ignores such keys. They depend on the version of nats-server, so this function runs that program.
    """
    options = evaluation.options
    if options.nats_urls or not any(isinstance(value, dict) for value in options.nats_settings.values()):
        return evaluation
    try:
        with TemporaryDirectory(DIRECTORY_PREFIX) as directory:
            errors = _run(binary.find(options.nats_server_binary), child_config(options), directory, "-t")
    except ChildError, ConfigError, OSError, subprocess.TimeoutExpired:
        return evaluation  # the start reports the cause
    # NATS reports a map or an array at its last line, which belongs to the enclosing key.
    paths = {key if key.endswith(f".{name}") else f"{key}.{name}" for key, name in _UNKNOWN_KEY.findall(errors)}
    return replace(
        evaluation,
        options=options.model_copy(update={"nats_settings": _without_paths(options.nats_settings, paths, "")}),
        warnings=(*evaluation.warnings, *(f'unknown key "{path}" is ignored' for path in sorted(paths))),
    )


def _without_paths(value: object, paths: set[str], prefix: str) -> object:
    """Return a copy of `value` without the keys whose dotted paths are in `paths`. Array items share one path."""
    if isinstance(value, list):
        return [_without_paths(item, paths, prefix) for item in value]
    if not isinstance(value, Mapping):
        return value
    kept = (key for key in value if prefix + key not in paths)
    return {key: _without_paths(value[key], paths, f"{prefix}{key}.") for key in kept}


def nats_config_error(options: Options) -> str:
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
        offline = config._replace(settings={**config.settings, "prof_port": 0, "ocsp": False})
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
