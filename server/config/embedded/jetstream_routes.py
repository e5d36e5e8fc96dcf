"""Checks that the embedded JetStream can work with the configured routes (O1309). Pure.

JetStream runs as a cluster as soon as NATS listens for routes or gateways. It then does not start unless this server
connects to another, and is unavailable until two servers have elected a leader.
"""

from collections.abc import Mapping
from typing import Final

from server.config.embedded.nats_accounts import system_account
from server.config.embedded.nats_jetstream import NatsJetStream, has_embedded_streams
from server.config.models.model import Options
from server.config.syntax.nats_tree import lower_keys

_LOOPBACK_HOSTS: Final = frozenset(("localhost", "127.0.0.1", "::1"))
_WILDCARD_HOSTS: Final = frozenset(("", "0.0.0.0", "::"))  # noqa: S104  only compared

_NO_ROUTES_TEXT: Final = (
    "JetStream cannot start, because NATS listens for routes or gateways but has no routes: list all nodes in --routes"
    " or cluster.routes, or remove the route and gateway listeners from a single node"
)
_OWN_ROUTE_TEXT: Final = (
    "The only route leads to this server itself. Mirrors and sources wait until a second NATS server with JetStream"
    " connects, because a JetStream cluster needs two: on a single node, remove --cluster and --routes"
)


def startup_error(options: Options) -> str:
    """Return why nats-server would not start JetStream with these routes, or an empty string.

    nats-server finds that out only after it has opened the streams, so it cannot be asked.
    """
    settings = lower_keys(options.nats_settings)
    cluster = lower_keys(settings.get("cluster"))
    gateway = lower_keys(settings.get("gateway"))
    is_clustered = any(_listen_address(section)[1] for section in (cluster, gateway))
    if not (NatsJetStream.of(options).is_enabled and is_clustered):
        return ""
    return "" if _items(cluster.get("routes")) or _may_extend_hub(settings) else _NO_ROUTES_TEXT


def warnings(options: Options) -> tuple[str, ...]:
    """Return a warning if mirrors and sources depend on a second server that the settings do not name."""
    settings = lower_keys(options.nats_settings)
    cluster = lower_keys(settings.get("cluster"))
    routes = _items(cluster.get("routes"))
    if not (has_embedded_streams(options) and routes) or "gateway" in settings or _may_extend_hub(settings):
        return ()
    return (_OWN_ROUTE_TEXT,) if all(_is_own(str(route), cluster) for route in routes) else ()


def _may_extend_hub(settings: Mapping[str, object]) -> bool:
    """Return whether a leaf node connection may be in the system account, through which JetStream joins a hub's."""
    leafnodes = lower_keys(settings.get("leafnodes", settings.get("leaf")))
    remotes = map(lower_keys, _items(leafnodes.get("remotes")))
    accounts = [remote.get("account", remote.get("local")) for remote in remotes]
    system = system_account(settings)
    return bool(accounts) if system is None else system in accounts


def _is_own(route: str, cluster: Mapping[str, object]) -> bool:
    """Return whether a route's URL is an address of this server, as far as that is known without resolving names."""
    host, port = _listen_address(cluster)
    hosts = {host}
    if host in _WILDCARD_HOSTS | _LOOPBACK_HOSTS:
        hosts |= _LOOPBACK_HOSTS
    if advertised := cluster.get("advertise", cluster.get("cluster_advertise")):
        hosts.add(_split(str(advertised))[0])

    route_host, route_port = _split(route)
    return route_port == port and route_host in hosts


def _listen_address(section: Mapping[str, object]) -> tuple[str, str]:
    """Return the host and port on which a section listens. The port is empty if it does not listen."""
    listen = section.get("listen")
    if isinstance(listen, str):
        host, port = _split(listen)
    else:
        host = str(section.get("host") or section.get("net") or "").lower()
        port = str(listen or section.get("port") or "")
    return host, "" if port == "0" else port


def _split(address: str) -> tuple[str, str]:
    """Return the host and port of a URL or of `host:port`. Either may be empty."""
    authority = address.rpartition("://")[2].rpartition("@")[2].partition("/")[0]
    host, colon, port = authority.lower().rpartition(":")
    return (host.strip("[]"), port) if colon else (port, "")


def _items(value: object) -> list[object]:
    return list(value) if isinstance(value, list | tuple) else []
