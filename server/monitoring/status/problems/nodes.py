"""The problems of one node: its readiness, disk, certificates and NATS server. Pure."""

from collections.abc import Iterator, Sequence
from typing import Final

from server.cluster.catch_up.progress import NO_SPACE
from server.config.units import quote
from server.monitoring.certificates import JWT
from server.monitoring.commands import command
from server.monitoring.status.facts import NodeFacts
from server.protocol import local_socket
from stan_common.shell import shell_quote
from store.files.deleted import DELETED_TEXT

from .problem import ERROR, UNKNOWN, WARNING, Advice, Problem, at_node

LOAD_MAX: Final = 0.7
"""Event loop utilisation above which a serving node gets a warning. The alert StanEventLoopBusy uses it too."""

DESCRIPTOR_SHARE_MAX: Final = 0.8
"""The share of the file descriptor limit above which there is a warning. The alert StanDescriptorsLow uses it too."""

CONNECTION_SHARE_MAX: Final = 0.9
"""The share of `max_connections` above which there is a warning. The alert StanNatsConnectionsLow uses it too."""

SNAPSHOT_SHARE_MAX: Final = 0.8
"""The share of the available disk space above which the size of a snapshot causes a warning."""

_SHRINK_STREAMS: Final = (
    "Shrink the streams, or free or add space: `stan-admin manual jetstream/storage streams-fill-the-disk`"
)

AFTER_FULL_DISK: Final = "`stan-admin manual jetstream/storage after-a-full-disk`"


def unreachable(url: str, reason: str) -> Problem:
    advice = "Check the URL and any credentials, and that the server runs with `-m`"
    if url.startswith(local_socket.URL):
        advice = "If the server does not respond, check its process and its log"
    return Problem("node_down", ERROR, url, reason, advice)


def of_node(node: NodeFacts, connection: Sequence[str], *, needs_snapshots: bool) -> Iterator[Problem]:
    yield from _of_readiness(node)
    yield from _of_certificates(node)
    yield from _of_settings(node)
    yield from _of_connections(node)
    space = node.snapshot_space if needs_snapshots else None
    if (
        space is not None
        and not (node.shortage or node.damage)
        and space.size_bytes > SNAPSHOT_SHARE_MAX * space.room_bytes
    ):
        verdict = "does not fit" if space.size_bytes > space.room_bytes else "will soon not fit"
        text = (
            f"a snapshot {verdict} on its disk: it needs {space.size_bytes >> 20} MiB, and {space.room_bytes >> 20} MiB"
            " are available. A new or lagging member needs one while any node has an SQL store"
        )
        text = f"{text}. {node.stream_advice}" if node.stream_advice else text
        yield at_node(node.id, "snapshot_space", WARNING, text, _space_advice(node, text, connection))
    has_descriptor_limit = node.max_fds > 0
    if has_descriptor_limit and node.open_fds > DESCRIPTOR_SHARE_MAX * node.max_fds:
        text = f"{node.open_fds} of {node.max_fds} file descriptors are in use, and at the limit no client can connect"
        advice = "Look for leaked connections, or raise the limit with `ulimit -n` or `LimitNOFILE` and restart"
        yield at_node(node.id, "descriptors_low", WARNING if node.open_fds < node.max_fds else ERROR, text, advice)
    if node.is_nats_unresponsive:
        text = "its NATS server does not answer pings"
        yield at_node(node.id, "nats_unresponsive", ERROR, text, "Check the NATS server and the network")
    if node.jetstream_fault:
        text = f"its NATS server has stopped storing stream messages: {node.jetstream_fault}"
        advice = f"Free or add space, or repair the disk, and then restart this server: {AFTER_FULL_DISK}"
        yield at_node(node.id, "jetstream_stopped", ERROR, text, advice)
    if node.are_queue_groups_blocked:
        text = "some clients cannot publish or subscribe, because NATS does not deliver their requests to queue groups"
        advice = (
            "Check the permissions of leaf nodes, or set `nats_queue_groups`:"
            " `stan-admin manual reference/security leaf-nodes`"
        )
        yield at_node(node.id, "requests_blocked", ERROR, text, advice)
    if node.shortage:
        kind, severity = ("publishes_refused", ERROR) if node.is_serving else ("disk_low", WARNING)
        yield at_node(node.id, kind, severity, node.shortage, _space_advice(node, node.shortage, connection))
    elif node.is_backlog_full:
        text = "publishes are refused: they arrive faster than they can be stored"
        advice = "Look for a slow disk or database, on the followers too"
        yield at_node(node.id, "publishes_refused", ERROR, text, advice)
    if node.slow_write_ms:
        text = f"its disk is slow: a journal write took about {node.slow_write_ms} ms for much of the last minute"
        advice = (
            "Check the volume's IOPS limit and burst credits, and raise the limit or use a faster disk:"
            " `stan-admin manual troubleshoot a-slow-disk`"
        )
        yield at_node(node.id, "disk_slow", WARNING, text, advice)
    if node.is_serving and node.load is not None and node.load > LOAD_MAX:  # a busy follower may be catching up
        text = f"its event loop was busy for {node.load:.0%} of the last minute"
        advice = "If this persists, partition the channels across servers or clusters: `stan-admin manual partitioning`"
        yield at_node(node.id, "load", WARNING, text, advice)


def _of_readiness(node: NodeFacts) -> Iterator[Problem]:
    if node.damage:
        advice = "Restore a backup, or drop the unreadable messages: `stan-admin manual repair damaged-data`"
        if node.id:
            advice = "If this persists, see `stan-admin manual repair if-it-does-not-heal`"
        if DELETED_TEXT in node.damage:
            advice = "Restart it if you meant to wipe it, or else first see `stan-admin manual repair deleted-files`"
        yield at_node(node.id, "store_unreadable", ERROR, node.damage, advice)
    if node.recent_repair:
        advice = "Its disk may be failing, so check or replace it: `stan-admin manual repair damaged-data`"
        if DELETED_TEXT in node.recent_repair:
            advice = "Exclude its directories from any cleanup: `stan-admin manual repair deleted-files`"
        yield at_node(node.id, "store_repaired", WARNING, f"it has {node.recent_repair}", advice)
    if node.is_scrub_overdue or node.scrub_error:
        text = "its store has not been checked completely for two scrub intervals"
        if node.scrub_error:
            text = f"its store cannot be scrubbed: {node.scrub_error}"
        advice = "See its log, and `stan-admin manual repair damaged-data`"
        yield at_node(node.id, "scrub_overdue", UNKNOWN, text, advice)
    if node.is_diverged:
        text = "its history differs from the quorum's, and it may have acknowledged messages that the cluster lacks"
        advice = "Save its data, then start it with empty directories: `stan-admin manual repair a-diverged-node`"
        yield at_node(node.id, "diverged", ERROR, text, advice)
    elif node.unready not in ("", node.damage):
        yield at_node(node.id, "not_ready", ERROR, node.unready, _readiness_advice(node))


def _readiness_advice(node: NodeFacts) -> str:
    copy, manual = node.copy, "`stan-admin manual reference/cluster catching-up`"
    if copy is not None and copy.is_outrun:
        return f"Reduce the publish rate, or give the node a faster disk or network: {manual}"
    if node.set_aside:
        return _rebuild_advice(node)
    if copy is not None and copy.obstacle.startswith(NO_SPACE):
        return f"Enlarge its volume, or remove other files from it: {manual}"
    if copy is not None and not copy.obstacle:
        return "Keep the other nodes running until it is ready"
    return "If this persists, see its log"


def _rebuild_advice(node: NodeFacts) -> str:
    return (
        f"It is being rebuilt, and its damaged files are in {shell_quote(node.set_aside)}. If it lacks space, enlarge"
        " its volume. Replace it with an empty one only if the other nodes are intact:"
        " `stan-admin manual repair if-it-does-not-heal`"
    )


def _of_settings(node: NodeFacts) -> Iterator[Problem]:
    if node.awaiting_restart:
        text = f"a reload could not apply the changes to {', '.join(node.awaiting_restart)}"
        yield at_node(node.id, "restart_needed", WARNING, text, "Restart this server, or undo the changes and reload")


def _of_certificates(node: NodeFacts) -> Iterator[Problem]:
    manual = "`stan-admin manual secure renew-certificates`"
    for file in node.expiring:
        severity, verb = (ERROR, "expired") if file.has_expired else (WARNING, "expires")
        text = f"the {file.kind} in use for {file.uses}, from {quote(file.path)}, {verb} at {file.date}"
        if file.kind == JWT:
            yield at_node(node.id, "credentials_expiring", severity, text, f"Replace the file: {manual}")
        else:
            advice = f"Renew the file, and reload the server unless `reload_certificates` is set: {manual}"
            yield at_node(node.id, "certificate_expiring", severity, text, advice)

    for path in node.premature:
        text = f"the certificate in use, from {quote(path)}, is not valid yet"
        advice = f"Check this machine's clock, or restore the previous certificate: {manual}"
        yield at_node(node.id, "certificate_not_yet_valid", ERROR, text, advice)

    # This is only a warning, because the node still accepts the routes that other nodes open.
    for path in node.unfit_for_routes:
        text = f"the certificate for routes, from {quote(path)}, lacks the extended key usage clientAuth"
        advice = f"The node cannot open routes with it. Issue one with both serverAuth and clientAuth: {manual}"
        yield at_node(node.id, "certificate_lacks_client_auth", WARNING, text, advice)

    if node.renewal_error:
        text = f"a listener keeps its old certificates: {node.renewal_error}"
        advice = f"Complete or restore the certificate and its key: {manual}"
        yield at_node(node.id, "certificate_not_loaded", WARNING, text, advice)
    for path in node.undated:
        text = f"no expiry date can be read from {quote(path)}"
        yield at_node(node.id, "expiry_unknown", UNKNOWN, text, "Check that the file is complete and readable")


def _of_connections(node: NodeFacts) -> Iterator[Problem]:
    count, limit = node.nats_connections or (0, 0)
    if 0 < CONNECTION_SHARE_MAX * limit < count:
        text = f"its NATS server has {count} of {limit} connections, and at max_connections no client can connect"
        advice = "Look for leaked connections in `/connz`, or raise `max_connections` and reload the server"
        yield at_node(node.id, "connections_low", WARNING if count < limit else ERROR, text, advice)


def _space_advice(node: NodeFacts, text: str, connection: Sequence[str]) -> Advice:
    if node.set_aside:
        return _rebuild_advice(node)
    if node.stream_advice and node.stream_advice in text:
        return _SHRINK_STREAMS
    purge = command("channels purge", ("CHANNEL",), ("--keep=1000", *connection))
    return (
        t"Free or add space, or find a large channel with `stan-admin channels ls` and purge it from a node's machine"
        t" or container: `{purge}`. See `stan-admin manual repair a-full-disk`"
    )
