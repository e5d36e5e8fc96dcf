"""Connects a command to NATS, with the options that select a cluster and supply credentials."""

import asyncio
import inspect
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from typing import Annotated, Any, Concatenate, Final

import typer

from server.admin.access import local, original
from server.admin.access.retries import REQUEST_TIMEOUT_S, NoLeaderError
from server.admin.access.server_config import ServerConfig, read_server_config
from server.admin.terminal.arguments import addresses
from server.admin.terminal.output import fail
from server.config.models.client_tls import ClientTls
from server.errors import NatsUnavailableError, ServerError
from server.nats import control
from server.nats.address import ALLOWED, AddressError, Login, parse
from server.nats.dial import Security, build_security
from server.nats.link import Link, new_inbox
from server.protocol import local_socket
from server.protocol.responses import CLIENT_REPLACED
from server.protocol.subjects import DEFAULT_DISCOVER_PREFIX, ORIGINAL_PING, Subjects

Groups = Annotated[
    str,
    typer.Option(
        "--groups",
        metavar="NAME[,NAME]",
        help="Cluster groups that must respond. Defaults to all that the servers know of.",
    ),
]


LOCAL_ADVICE: Final = ". On a server's machine or in its container, --server local:// works without that option"


def _option(name: str, text: str, *, metavar: str = "TEXT", variable: str | None = None) -> Any:
    return typer.Option(name, metavar=metavar, envvar=variable, help=text)


@dataclass(frozen=True, slots=True)
class ClusterAddress:
    """The command-line options that select a cluster and connect to it. They are named as the server's options are."""

    server: Annotated[
        str,
        _option(
            "--server",
            "URLs of the cluster's NATS servers, separated by commas. At least one must be reachable."
            " Use local:// or local://PID for a server on this machine, without NATS.",
            metavar="URL[,URL]",
            variable="STAN_SERVER",
        ),
    ] = "nats://127.0.0.1:4222"
    cluster_id: Annotated[str, _option("--cluster", "Cluster ID.", metavar="ID", variable="STAN_CLUSTER")] = (
        "test-cluster"
    )
    cluster_group: Annotated[
        str,
        _option(
            "--cluster_group",
            "Cluster group that the cluster commands address, if several share the cluster ID.",
            metavar="NAME",
            variable="STAN_GROUP",
        ),
    ] = ""
    user: Annotated[str, _option("--user", "NATS user name.", variable="STAN_USER")] = ""
    password: Annotated[
        str,
        _option(
            "--pass",
            "NATS password. Prefer the environment variable, since other users can see options with ps.",
            variable="STAN_PASSWORD",
        ),
    ] = field(default="", repr=False)
    token: Annotated[str, _option("--auth", "NATS token, instead of a user name.", variable="STAN_TOKEN")] = field(
        default="", repr=False
    )
    credentials: Annotated[
        str, _option("--credentials", "NATS credentials file.", metavar="FILE", variable="STAN_CREDENTIALS")
    ] = ""
    nkey_seed_file: Annotated[str, _option("--nkey", "NKey seed file.", metavar="FILE")] = ""
    ca: Annotated[
        str,
        _option(
            "--tls_client_cacert",
            "CA certificate to verify the NATS server with, instead of the system's CAs.",
            metavar="FILE",
        ),
    ] = ""
    cert: Annotated[str, _option("--tls_client_cert", "TLS client certificate.", metavar="FILE")] = ""
    key: Annotated[str, _option("--tls_client_key", "Private key of the TLS client certificate.", metavar="FILE")] = ""
    actor: Annotated[
        str,
        _option(
            "--actor",
            "Name that the server logs for your changes to stored data. Defaults to your user name, also under sudo.",
            metavar="NAME",
            variable="STAN_ACTOR",
        ),
    ] = ""
    server_config: ServerConfig | None = field(default=None, repr=False)
    """The server whose credentials and TLS settings the command uses. This field is not an option."""

    def with_defaults_of(self, config: ServerConfig) -> ClusterAddress:
        """Fill in what the options leave open, unless they select another cluster or another NATS server."""
        default = ClusterAddress()
        if self.server not in (default.server, config.printed_urls):
            return self
        if self.cluster_id not in (default.cluster_id, config.cluster_id):
            return self

        address = replace(self, cluster_id=config.cluster_id, cluster_group=self.cluster_group or config.cluster_group)
        if any((self.user, self.token, self.credentials, self.nkey_seed_file, self.ca, self.cert, self.key)):
            return address
        return replace(address, server=config.urls, server_config=config)

    @property
    def is_local(self) -> bool:
        return self.server.startswith(local_socket.URL)

    @property
    def required_id(self) -> str:
        """The ID that the cluster must have, or "" for any, as with `local://` and the default ID."""
        return "" if self.is_local and self.cluster_id == ClusterAddress().cluster_id else self.cluster_id

    @property
    def name(self) -> str:
        return describe_cluster(self.required_id)

    @property
    def urls(self) -> tuple[str, ...]:
        """The URLs in --server. Raises ServerError if one is not a valid NATS URL."""
        urls = addresses(self.server)
        try:
            for url in urls:
                parse(url)
        except AddressError as error:
            raise ServerError(
                f"option --server cannot be {error.url!r}, allowed: {ALLOWED}, several separated by commas"
            ) from error
        return urls

    def security(self) -> Security:
        """Return the credentials and TLS settings. Raises ConfigError if a file cannot be used."""
        if self.server_config is not None:
            return self.server_config.security()
        return build_security(
            login=Login(user=self.user or None, password=self.password, token=self.token or None),
            client_tls=ClientTls(ca=self.ca, cert=self.cert, key=self.key),
            credentials_file=self.credentials,
            nkey_seed_file=self.nkey_seed_file,
            own_server=None,
        )


def with_connection_options[**CommandParameters](
    command: Callable[Concatenate[ClusterAddress, CommandParameters], None],
) -> Callable[..., None]:
    """Append the options of `ClusterAddress` to a command, and pass them to it as its first argument."""
    common = [one for one in inspect.signature(ClusterAddress).parameters.values() if one.name != "server_config"]
    own = list(inspect.signature(command).parameters.values())[1:]

    def run(**values: Any) -> None:
        address = ClusterAddress(**{parameter.name: values.pop(parameter.name) for parameter in common})
        if not address.is_local and (config := read_server_config()):
            address = address.with_defaults_of(config)
        command(address, **values)  # type: ignore[call-arg]  # the remaining values are its own options

    parameters = [parameter.replace(kind=inspect.Parameter.KEYWORD_ONLY) for parameter in (*own, *common)]
    run.__doc__ = command.__doc__
    run.__name__ = command.__name__
    run.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]  # Typer builds options from it
    run.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
    return run


async def request_all(
    link: Link, subject: str, payload: bytes, timeout_s: float, is_complete: Callable[[list[bytes]], bool]
) -> list[bytes]:
    """Send one request, and return all replies when `is_complete` accepts them or after `timeout_s`."""
    replies: list[bytes] = []
    completed = asyncio.Event()

    def receive(reply: bytes, _reply_to: bytes) -> None:
        if reply:  # the "no responders" status is empty
            replies.append(reply)
            if is_complete(replies):
                completed.set()

    inbox = new_inbox()
    sid = link.listen(inbox, receive)
    try:
        link.publish(subject, payload, inbox)
        await asyncio.wait_for(completed.wait(), timeout_s)
    except TimeoutError:
        await link.connection.barrier()  # replies may be unread if this process was stalled
    finally:
        link.unsubscribe(sid)
    return replies


async def request_once(link: Link, subject: str, payload: bytes, timeout_s: float = REQUEST_TIMEOUT_S) -> bytes:
    """Send one request and return the reply. Raises NatsUnavailableError at once if NATS is disconnected."""
    if not link.connection.is_connected:
        raise NatsUnavailableError("not connected to NATS")
    return await link.request_or_raise(subject, payload, timeout_s)


async def refuse_original(link: Link, cluster_id: str, timeout_s: float = REQUEST_TIMEOUT_S) -> None:
    """Raise OriginalServerError if the original serves this cluster ID. Ruling that out can take `timeout_s`."""
    try:
        reply = await request_once(link, Subjects(cluster_id).ping, ORIGINAL_PING, timeout_s)
    except TimeoutError, ServerError:
        return
    if CLIENT_REPLACED.encode() in reply:
        raise original.OriginalServerError(cluster_id)


@asynccontextmanager
async def connected(urls: Sequence[str], security: Security) -> AsyncIterator[Link]:
    """Yield a connection to one of these NATS servers, or to a server that they advertise.

    Pending requests fail with ServerError if the NATS server sends an error, and with NatsUnavailableError if the
    connection is lost, in which case they may be sent again. Raises NatsUnavailableError, naming the URLs, if the
    initial connection fails.
    """
    logging.getLogger("server.nats").addHandler(logging.NullHandler())  # errors are reported as exceptions

    def on_disconnected(reason: str) -> None:
        link.fail_requests(NatsUnavailableError(f"the connection to the NATS server was lost: {reason}"))

    def on_control(line: bytes) -> None:
        if control.verb(line) is not control.Verb.ERROR:
            return
        fault = control.fault(line)
        # Operators need no permission for the ping of `refuse_original`.
        if not fault.subject.startswith(f"{DEFAULT_DISCOVER_PREFIX}."):
            link.fail_requests(ServerError(f"NATS server: {fault.text}"))

    link = Link(
        name="stan-admin",
        servers=urls,
        security=security,
        on_disconnected=on_disconnected,
        on_control=on_control,
        on_closed=None,
    )
    try:
        await link.connect()
    except NatsUnavailableError as error:
        tried = ", ".join(parse(url).url for url in urls)
        raise NatsUnavailableError(f"{tried}: {error}", reasons=error.reasons) from error
    # Fail over quickly, because the NATS server may hang along with the leader's machine.
    link.connection.shorten_timeouts()
    try:
        yield link
    finally:
        await link.close()


def run_connected[Result](address: ClusterAddress, work: Callable[[Link], Awaitable[Result]]) -> Result:
    """Connect to the cluster's NATS servers and return the result of `work`. Any ServerError exits the command."""

    async def run() -> Result:
        async with connected(address.urls, address.security()) as link:
            return await work(link)

    try:
        return asyncio.run(run())
    except (NatsUnavailableError, NoLeaderError) as error:
        text = str(error)
        if address.server == ClusterAddress().server and (options := local.server_options()):
            text = f"{text.removesuffix(LOCAL_ADVICE)}. To use a server on this machine, add {options}"
        fail(text)
    except ServerError as error:
        fail(str(error))


def describe_cluster(cluster_id: str) -> str:
    """Name the cluster that has this `required_id`, for a message."""
    return f'cluster "{cluster_id}"' if cluster_id else "the local cluster"
