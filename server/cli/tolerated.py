"""Replaces settings that this server cannot use, but with which the original starts, and warns about each. Pure."""

from typing import Final

from server.config.table.option_table import BY_TARGET
from server.config.targets import CLUSTERED_TARGET
from server.errors import OptionError

_DEFAULT_IF_OUT_OF_RANGE: Final = (
    "hb_interval_ns",
    "hb_timeout_ns",
    "hb_fail_count",
    "log_size_limit",
    "log_files_max",
    "cluster.trailing_logs",
)

_IGNORED_IN_A_CLUSTER: Final = {
    "ft_group": "Option --ft_group has no effect in a cluster",
    # The other nodes would assume that this node still has the discarded data.
    "file.truncate_bad_eof": (
        "Option --file_truncate_bad_eof has no effect in a cluster: replace a damaged node with an empty one"
    ),
}


def remove_unusable(values: dict[str, object]) -> tuple[str, ...]:
    """Remove such settings from `values`, which is keyed by target, and return the warnings (O65, O74, O400, O820)."""
    warnings = []
    for target in _DEFAULT_IF_OUT_OF_RANGE:
        if isinstance(value := values.get(target), int):
            try:
                BY_TARGET[target].check(value)
            except OptionError as error:
                del values[target]
                warnings.append(f"{error}: using the default, {BY_TARGET[target].default}")
    if values.get(CLUSTERED_TARGET):
        warnings += [text for target, text in _IGNORED_IN_A_CLUSTER.items() if values.pop(target, None)]
    if not values.get("client_tls.cert") and values.pop("client_tls.key", None):
        warnings.append("Option --tls_client_key has no effect without --tls_client_cert")
    return tuple(warnings)
