"""TLS options for the connection to NATS, and their validation."""

import pytest

from server.config.models.client_tls import ClientTls
from server.errors import OptionError


def refusal(**fields: object) -> OptionError:
    """Return the error that these options raise."""
    with pytest.raises(OptionError) as caught:
        ClientTls.model_validate(fields)
    return caught.value


@pytest.mark.spec("O246")
def test_tls_is_not_required_by_default() -> None:
    options = ClientTls()
    assert not options.is_required
    assert options.warnings() == ()


@pytest.mark.spec("O73", "O74")
@pytest.mark.parametrize("fields", [{"secure": True}, {"ca": "ca.pem"}, {"cert": "c.pem", "key": "k.pem"}])
def test_secure_option_or_any_tls_file_requires_tls(fields: dict[str, object]) -> None:
    assert ClientTls.model_validate(fields).is_required


@pytest.mark.spec("O171")
@pytest.mark.parametrize(
    "fields", [{"server_name": "n"}, {"skip_verify": True}, {"server_name": "n", "skip_verify": True}]
)
def test_server_name_requires_tls_unless_verification_is_skipped(fields: dict[str, object]) -> None:
    assert ClientTls.model_validate(fields).is_required == ("skip_verify" not in fields)


@pytest.mark.spec("O74", "O75")
@pytest.mark.parametrize(
    ("field", "option", "other"),
    [("cert", "--tls_client_cert", "--tls_client_key"), ("key", "--tls_client_key", "--tls_client_cert")],
)
def test_certificate_without_key_and_key_without_certificate_are_refused(field: str, option: str, other: str) -> None:
    error = refusal(**{field: "some.pem"})
    assert str(error) == f"option {option} cannot be used without {other}: a client certificate needs its key"
    assert error.option == option


@pytest.mark.parametrize("name", ["nats", "nats.example", "10.0.0.1", "::1", "a_b", "n\u00e4ts.example", "example."])
def test_host_names_and_addresses_are_valid_server_names(name: str) -> None:
    assert ClientTls(server_name=name).server_name == name


@pytest.mark.parametrize("name", [" ", "a b", "a\n", ".a", "a..b", "x" * 64, "a\x00", "\udcff"])
def test_invalid_server_names_are_refused_before_connecting(name: str) -> None:
    error = refusal(server_name=name)
    assert str(error).startswith('invalid server name "')
    assert error.option == "server_name"


@pytest.mark.spec("O171")
def test_skipping_verification_causes_a_warning() -> None:
    (warning,) = ClientTls(skip_verify=True).warnings()
    assert warning == "TLS certificate chain and hostname will not be verified. DO NOT USE IN PRODUCTION!"
