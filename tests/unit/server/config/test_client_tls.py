"""TLS options for the connection to NATS, and their validation."""

import pytest

from server.config.client_tls import ClientTls
from server.errors import OptionError


def refusal(**fields: object) -> OptionError:
    """The refusal of these options."""
    with pytest.raises(OptionError) as caught:
        ClientTls.model_validate(fields)
    return caught.value


def test_nothing_is_demanded_by_default() -> None:
    """O246: TLS follows the NATS server."""
    options = ClientTls()
    assert not options.is_required
    assert options.warnings() == ()


@pytest.mark.parametrize("fields", [{"secure": True}, {"ca": "ca.pem"}, {"cert": "c.pem", "key": "k.pem"}])
def test_options_that_demand_tls(fields: dict[str, object]) -> None:
    """O73, O74: -secure does, and so does any file for TLS."""
    assert ClientTls.model_validate(fields).is_required


@pytest.mark.parametrize("fields", [{"server_name": "n"}, {"skip_verify": True}])
def test_options_that_demand_no_tls(fields: dict[str, object]) -> None:
    """O171: how a certificate is looked at says nothing about whether there must be one."""
    assert not ClientTls.model_validate(fields).is_required


@pytest.mark.parametrize(
    ("field", "option", "other"),
    [("cert", "--tls_client_cert", "--tls_client_key"), ("key", "--tls_client_key", "--tls_client_cert")],
)
def test_certificate_and_key_come_together(field: str, option: str, other: str) -> None:
    """O74, O75: neither is of use alone; the text names the one given and the one missing."""
    error = refusal(**{field: "some.pem"})
    assert str(error) == f"option {option} cannot be used without {other}: a client certificate needs its key"
    assert error.option == option


@pytest.mark.parametrize("name", ["nats", "nats.example", "10.0.0.1", "::1", "a_b", "n\u00e4ts.example", "example."])
def test_usable_server_names(name: str) -> None:
    """Names and addresses, as certificates have them."""
    assert ClientTls(server_name=name).server_name == name


@pytest.mark.parametrize("name", [" ", "a b", "a\n", ".a", "a..b", "x" * 64, "a\x00", "\udcff"])
def test_unusable_server_names_are_refused(name: str) -> None:
    """What TLS could not ask for is the operator's error, not the first dial's."""
    error = refusal(server_name=name)
    assert str(error).startswith('invalid server name "')
    assert error.option == "server_name"


def test_insecurity_is_warned_about() -> None:
    """O171: the text of the original."""
    (warning,) = ClientTls(skip_verify=True).warnings()
    assert warning == "TLS certificate chain and hostname will not be verified. DO NOT USE IN PRODUCTION!"
