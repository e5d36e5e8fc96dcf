"""The options that select a cluster and supply credentials, shared by every command that connects to NATS."""

import inspect
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Annotated, Any, Concatenate, ParamSpec

import typer

if TYPE_CHECKING:
    from server.nats.dial import Security

CommandParameters = ParamSpec("CommandParameters")


def _option(name: str, text: str, *, metavar: str = "TEXT", variable: str | None = None) -> Any:
    return typer.Option(name, metavar=metavar, envvar=variable, help=text)


@dataclass(frozen=True, slots=True)
class ClusterAddress:
    """A cluster and the settings for connecting to it.

    Each field is a command-line option, with the same name as the server's option where there is one.
    """

    server: Annotated[
        str,
        _option(
            "--server",
            "URLs of the cluster's NATS servers, separated by commas. At least one must be reachable.",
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

    @property
    def urls(self) -> tuple[str, ...]:
        """The URLs in --server. Raises ServerError if one is not a valid NATS URL."""
        from server.errors import ServerError  # noqa: PLC0415  only when a command runs
        from server.nats.address import ALLOWED, AddressError, parse  # noqa: PLC0415

        found = addresses(self.server)
        try:
            for url in found:
                parse(url)
        except AddressError as error:
            raise ServerError(
                f"option --server cannot be {error.url!r}, allowed: {ALLOWED}, several separated by commas"
            ) from error
        return found

    def security(self) -> "Security":
        """Return the credentials and TLS settings. Raises ConfigError if a file cannot be used."""
        from server.config.client_tls import ClientTls  # noqa: PLC0415  only when a command runs
        from server.nats.address import Login  # noqa: PLC0415
        from server.nats.dial import build_security  # noqa: PLC0415

        return build_security(
            login=Login(user=self.user or None, password=self.password, token=self.token or None),
            client_tls=ClientTls(ca=self.ca, cert=self.cert, key=self.key),
            credentials_file=self.credentials,
            nkey_seed_file=self.nkey_seed_file,
            own_server=None,
        )


def addresses(text: str) -> tuple[str, ...]:
    """Split a list of URLs separated by commas or spaces. An empty list yields a single empty string."""
    return tuple(text.replace(",", " ").split()) or ("",)


def with_connection_options(
    command: Callable[Concatenate[ClusterAddress, CommandParameters], None],
) -> Callable[..., None]:
    """Append the options of `ClusterAddress` to a command, and pass them to it as its first argument."""
    common = list(inspect.signature(ClusterAddress).parameters.values())
    own = list(inspect.signature(command).parameters.values())[1:]

    def run(**values: Any) -> None:
        found = ClusterAddress(**{parameter.name: values.pop(parameter.name) for parameter in common})
        command(found, **values)  # type: ignore[call-arg]  # the remaining values are its own options

    parameters = [one.replace(kind=inspect.Parameter.KEYWORD_ONLY) for one in (*own, *common)]
    run.__doc__, run.__name__ = command.__doc__, command.__name__
    run.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]  # Typer builds options from it
    run.__annotations__ = {one.name: one.annotation for one in parameters}
    return run
