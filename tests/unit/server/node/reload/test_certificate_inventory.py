"""Tests which certificates and credentials are in use, and which problems their dates cause."""

import base64
import ssl
from datetime import UTC, datetime

import pytest
import trustme
from cryptography.x509 import ExtendedKeyUsageOID as Usage

from server.config.models.client_tls import ClientTls
from server.config.models.model import Options
from server.config.models.sql import SqlOptions
from server.monitoring.certificates import (
    CA,
    CERTIFICATE,
    JWT,
    FileInUse,
    expiring,
    premature,
    undated,
    unfit_for_routes,
)
from server.monitoring.status.facts import Facts, LeaderFacts, NodeFacts, NodeReport
from server.monitoring.status.problems.listing import find_problems
from server.monitoring.status.reports import NodeReports
from server.nats.pem_files import read_all
from server.nats.validity import Validity, of_certificate
from server.node.reload.certificate_inventory import connection_files, listener_files, read_periods
from tests.support.network.certificates import write_certificate, write_certificate_for
from tests.support.network.nats_jwt import Operator

DAY_S = 86400


def seen_by_a_peer(**facts: object) -> list[tuple[str, str]]:
    reports = NodeReports(b"", "reports")
    assert reports.receive(reports.encode(NodeReport(NodeFacts(id="b", version="1", **facts)), 4096), 0)
    peers = {"b": reports.current(0)["b"].node}
    problems, _ = find_problems(Facts(own=NodeFacts(id="a", version="1"), peers=peers, leader=LeaderFacts()))
    return [(problem.kind, problem.severity) for problem in problems]


def problems_at(now_s: float, *files: FileInUse) -> list[tuple[str, str]]:
    return seen_by_a_peer(expiring=expiring(files, now_s), undated=undated(files), premature=premature(files, now_s))


@pytest.mark.parametrize("year", [1999, 2049, 2050, 9999])
def test_dates_are_read_in_both_encodings_and_truncation_raises_nothing(year):
    start = datetime(1980, 2, 3, 4, 5, 6, tzinfo=UTC)
    end = datetime(year, 12, 31, 23, 59, 59, tzinfo=UTC)
    issued = trustme.CA().issue_cert("localhost", not_before=start, not_after=end)
    der = ssl.PEM_cert_to_DER_cert(issued.cert_chain_pems[0].bytes().decode())
    periods = [of_certificate(base64.b64encode(der[:length])) for length in range(len(der) + 1)]
    assert periods[0] is None
    assert periods[-1] == (start.timestamp(), end.timestamp())


@pytest.mark.spec("O1102")
@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize(
    "alter",
    [
        pytest.param(lambda der: der[:15] + b"\x85" + der[16:], id="negative serial number"),
        pytest.param(lambda der: der.replace(b"\x01\x01\xff", b"\x01\x01\x00"), id="explicit critical=FALSE"),
        pytest.param(lambda der: der.replace(b"\x0c\x03a_b", b"\x13\x03a_b"), id="underscore in a PrintableString"),
        pytest.param(lambda der: der + bytes.fromhex("300c300a06082b06010505070301"), id="trust settings"),
    ],
)
def test_dates_are_read_from_certificates_that_strict_parsers_reject(alter):
    start = datetime(2020, 1, 1, tzinfo=UTC)
    end = datetime(2040, 1, 1, tzinfo=UTC)
    issued = trustme.CA().issue_cert("localhost", organization_name="a_b", not_before=start, not_after=end)
    der = ssl.PEM_cert_to_DER_cert(issued.cert_chain_pems[0].bytes().decode())
    assert of_certificate(base64.b64encode(alter(der))) == (start.timestamp(), end.timestamp())


@pytest.mark.spec("O1102")
@pytest.mark.parametrize(("life_s", "notice_s"), [(3600, 600), (90 * DAY_S, 14 * DAY_S), (3650 * DAY_S, 14 * DAY_S)])
def test_warning_begins_well_after_the_usual_renewal(life_s, notice_s):
    files = [FileInUse(use, CERTIFICATE, "tls.crt", [Validity(0, life_s)]) for use in ("clients", "routes")]
    assert problems_at(life_s * 0.8, *files) == []
    assert problems_at(life_s - notice_s - 1, *files) == []
    assert problems_at(life_s - notice_s + 1, *files) == [("certificate_expiring", "warning")]
    assert problems_at(life_s + 1, *files) == [("certificate_expiring", "error")]


@pytest.mark.spec("O1102")
def test_chain_needs_all_its_certificates_and_a_ca_file_only_one():
    fresh = Validity(0, DAY_S)
    assert problems_at(0, FileInUse("clients", CERTIFICATE, "chain", [fresh, Validity(-900 * DAY_S, 5 * DAY_S)]))
    assert not problems_at(0, FileInUse("clients", CA, "bundle", [Validity(-9, -1), fresh]))


@pytest.mark.spec("O1102")
def test_files_of_every_listener_and_remote_are_found():
    settings = {name: {"tls": {"cert_file": name, "key_file": "key"}} for name in ("cluster", "websocket", "mqtt")}
    settings["TLS"] = {"certs": [{"Cert_File": "one"}, {"cert_file": "two"}]}
    settings["leaf"] = {"remotes": [{"tls": {"ca_file": "hub"}}] * 2}
    settings["gateway"] = {"gateways": [{"tls": {"cert_file": "far"}}]}
    found = " ".join(f"{file.use}:{file.path}" for file in listener_files(settings))
    assert found == "routes:cluster websocket:websocket mqtt:mqtt clients:one clients:two leafnodes:hub gateway:far"


@pytest.mark.spec("O1102")
@pytest.mark.parametrize(
    ("usages", "is_lacking"),
    [
        ((Usage.SERVER_AUTH,), True),
        ((Usage.SERVER_AUTH, Usage.CLIENT_AUTH), False),
        ((Usage.ANY_EXTENDED_KEY_USAGE,), False),
        ((), False),
    ],
)
def test_certificate_lacks_client_auth_only_if_it_lists_other_usages(tmp_path, usages, is_lacking):
    cert, _ = write_certificate_for(tmp_path, *usages)
    assert read_all([cert])[cert].lacks_client_auth == is_lacking


@pytest.mark.spec("O1102")
@pytest.mark.parametrize(
    ("use", "kind", "expected"),
    [
        ("routes", CERTIFICATE, [("certificate_lacks_client_auth", "warning")]),
        ("routes", CA, []),
        ("clients", CERTIFICATE, []),
    ],
)
def test_only_a_certificate_for_routes_needs_client_auth(use, kind, expected):
    files = [FileInUse(use, kind, "tls.crt", lacks_client_auth=True)]
    assert seen_by_a_peer(unfit_for_routes=unfit_for_routes(files)) == expected


@pytest.mark.spec("O1103")
def test_credentials_are_judged_by_their_current_file(tmp_path):
    path = tmp_path / "user.creds"
    files = connection_files(Options(credentials=str(path)), {})
    assert [file.kind for file in files] == [JWT]
    assert problems_at(550, *read_periods(files)) == [("expiry_unknown", "unknown")]
    for expires_s, expected in ((600, [("credentials_expiring", "warning")]), (900, []), (0, [])):
        path.write_text(Operator().credentials("stan", expires_s=expires_s))
        assert problems_at(550, *read_periods(files)) == expected


@pytest.mark.spec("O1103")
@pytest.mark.parametrize(
    ("driver", "source", "kinds"),
    [
        ("postgres", "dbname=a sslcert={}", [CERTIFICATE, CA]),
        ("postgres", "dbname=a sslcert={}.absent sslrootcert=system", []),
        ("postgres", "dbname=a sslcert={} sslmode=disable", []),
        ("mysql", "/a?tls=true", [CA]),
        ("mysql", "/a?tls=skip-verify", []),
    ],
)
def test_files_of_connections_are_read(tmp_path, driver, source, kinds):
    cert, key = write_certificate(trustme.CA(), tmp_path, "client", "stan")
    sql = SqlOptions(driver=driver, source=source.format(cert))
    options = Options(store="SQL", sql=sql, client_tls=ClientTls(cert=cert, key=key))
    files = read_periods(connection_files(options, {"PGSSLROOTCERT": cert, "SSL_CERT_FILE": cert}))
    assert [(file.use, file.kind) for file in files] == [("nats", CERTIFICATE), *(("sql", kind) for kind in kinds)]
    assert not undated(files)


def test_default_options_have_no_file_to_check():
    assert connection_files(Options(), {"SSL_CERT_FILE": "bundle"}) == []


@pytest.mark.spec("O1104")
@pytest.mark.parametrize(("count", "severities"), [(90, []), (91, ["warning"]), (99, ["warning"]), (100, ["error"])])
def test_connections_near_the_limit_are_a_problem(count, severities):
    assert seen_by_a_peer(nats_connections=(count, 100)) == [("connections_low", one) for one in severities]


@pytest.mark.spec("O1102")
@pytest.mark.parametrize(
    ("kind", "now_s", "problems"),
    [(CERTIFICATE, 99, [("certificate_not_yet_valid", "error")]), (CERTIFICATE, 100, []), (CA, 99, [])],
)
def test_certificate_that_is_not_valid_yet_is_an_error_but_a_ca_may_be_installed_early(kind, now_s, problems):
    assert problems_at(now_s, FileInUse("clients", kind, "tls.crt", [Validity(100, 90 * DAY_S)])) == problems
