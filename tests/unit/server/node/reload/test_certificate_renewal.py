"""Tests when changed certificate files are loaded."""

from datetime import UTC, datetime
from pathlib import Path

import pytest
import trustme

from server.nats.pem_files import read_all
from server.node.reload.certificate_renewal import RETRY_CHECKS, CertificateRenewal
from tests.support.network.certificates import write_certificate


class Listener:
    """Counts its loads, which fail with `refusal` if that is set."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.renew()
        self.loaded = read_all(self.files)
        self.loads = 0
        self.refusal = ""
        self.renewal = CertificateRenewal("NATS", lambda: self.loaded, self._load, lambda: [self.files.cert])

    def renew(self) -> None:
        self.files = write_certificate(trustme.CA().create_child_ca(), self._directory, "server", "localhost")

    async def loads_after(self, checks: int) -> int:
        for _ in range(checks):
            await self.renewal.check()
        return self.loads

    async def _load(self) -> str:
        self.loads += 1
        if not self.refusal:
            self.loaded = read_all(self.files)
        return self.refusal


@pytest.mark.spec("O1100")
@pytest.mark.asyncio
async def test_changed_files_are_loaded_once_after_they_have_settled(tmp_path):
    listener = Listener(tmp_path)
    assert await listener.loads_after(3) == 0
    for _ in range(2):
        listener.renew()
        assert await listener.loads_after(1) == 0
    assert await listener.loads_after(1) == 1
    assert await listener.loads_after(3) == 1


@pytest.mark.spec("O1101")
@pytest.mark.parametrize("length", [0, 100, -100])
@pytest.mark.asyncio
async def test_truncated_chain_is_reported_until_it_is_restored(tmp_path, length):
    listener = Listener(tmp_path)
    path = Path(listener.files.cert)
    content = path.read_bytes()
    path.write_bytes(content[:length])
    assert await listener.loads_after(2) == 0
    assert "is incomplete" in listener.renewal.error

    path.write_bytes(content)
    assert await listener.loads_after(1) == 0
    assert not listener.renewal.error


@pytest.mark.spec("O1101")
@pytest.mark.asyncio
async def test_rejected_files_are_retried_with_one_warning(tmp_path, caplog):
    listener = Listener(tmp_path)
    listener.refusal = "no confirmation"
    listener.renew()
    assert await listener.loads_after(2 + RETRY_CHECKS) == 1
    assert await listener.loads_after(1) == 2
    assert caplog.text.count("Keeping the old certificates") == 1

    listener.refusal = ""
    listener.renew()
    assert await listener.loads_after(2) == 3
    assert not listener.renewal.error


@pytest.mark.spec("O1101")
@pytest.mark.parametrize(("year", "reason"), [(2019, "is not valid before 2020-"), (2023, "expired at 2022-")])
@pytest.mark.asyncio
async def test_certificate_is_loaded_only_while_it_is_valid(tmp_path, monkeypatch, year, reason):
    def start_of(year):
        return datetime(year, 1, 1, tzinfo=UTC)

    listener = Listener(tmp_path)
    issued = trustme.CA().issue_cert("localhost", not_before=start_of(2020), not_after=start_of(2022))
    issued.cert_chain_pems[0].write_to_path(listener.files.cert)
    monkeypatch.setattr("server.clock.now_ns", lambda: int(start_of(year).timestamp()) * 10**9)
    assert await listener.loads_after(2) == 0
    assert reason in listener.renewal.error

    year = 2021
    assert await listener.loads_after(1) == 1


@pytest.mark.parametrize("separator", [b"", b"\n", b"\r\n\r\n"])
def test_every_certificate_of_a_joined_file_has_its_validity_recorded(tmp_path, separator):
    path = tmp_path / "cas.pem"
    path.write_bytes(separator.join(trustme.CA().cert_pem.bytes().strip() for _ in range(3)))
    (file,) = read_all([str(path)]).values()
    assert len(file.periods) == 3
