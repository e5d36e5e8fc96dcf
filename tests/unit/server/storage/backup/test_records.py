"""The records of a backup: their encoding, and the checks that do not rely on the trailer's checksum."""

import io
from dataclasses import replace

import pytest

from server.storage.backup.file import FORMAT_VERSION
from server.storage.backup.records import decode_records, encode_record, encode_start
from server.storage.backup.restore import restore
from server.storage.backup.verify import verify
from store.errors import CorruptionError, FormatVersionError
from store.lmdb import layout, records
from store.lmdb.layout import Record
from tests.support.stores.backup_files import read_backup, seal
from tests.unit.server.storage.backup.backups import back_up, make_backup

SAMPLE = [Record(layout.META, b"a", b""), Record(layout.MESSAGES, b"a", b"value")]


def encoded(items):
    return encode_start(0) + b"".join(map(encode_record, items))


def records_in(backup):
    data = io.BytesIO()
    read_backup(backup, data)
    return list(decode_records(iter([data.getvalue()]), "backup"))


def test_records_are_decoded_wherever_the_chunks_end():
    data = encoded(SAMPLE)
    for size in range(1, len(data) + 1):
        chunks = (data[at : at + size] for at in range(0, len(data), size))
        assert list(decode_records(chunks, "backup")) == SAMPLE


def test_partial_record_is_refused():
    for missing in range(1, len(encode_record(SAMPLE[-1]))):
        with pytest.raises(CorruptionError, match="a whole record"):
            list(decode_records(iter([encoded(SAMPLE)[:-missing]]), "backup"))


@pytest.mark.spec("O1020")
def test_messages_have_the_same_bytes_in_the_backup_of_another_file(tmp_path):
    first = make_backup(tmp_path)
    restore(first, tmp_path / "data")
    back_up(tmp_path / "data", tmp_path / "second")
    blocks = b"".join(encode_record(one) for one in records_in(first) if one.database == layout.MESSAGES)
    assert len(blocks) > 30 * 500
    assert blocks in (tmp_path / "second").read_bytes()


def with_newer_format(items):
    value = records.seal(layout.FORMAT_KEY, records.encode_version(99))
    return [one._replace(value=value) if one.key == layout.FORMAT_KEY else one for one in items]


@pytest.mark.spec("O1021")
@pytest.mark.parametrize(
    ("change", "error"),
    [
        pytest.param(lambda _: [], CorruptionError, id="empty"),
        pytest.param(lambda items: items[:-1], CorruptionError, id="missing block"),
        pytest.param(lambda items: items + items[-1:], CorruptionError, id="repeated block"),
        pytest.param(lambda items: items[1:] + items[:1], CorruptionError, id="wrong order"),
        pytest.param(
            lambda items: [*items[:-1], items[-1]._replace(value=items[-1].value[:-1])], CorruptionError, id="cut block"
        ),
        pytest.param(with_newer_format, FormatVersionError, id="newer store"),
    ],
)
def test_invalid_records_are_refused_despite_a_valid_trailer(tmp_path, change, error):
    backup = make_backup(tmp_path)
    manifest = read_backup(backup)
    size = backup.write_bytes(encoded(change(records_in(backup))))
    seal(backup, replace(manifest, data_bytes=size), FORMAT_VERSION)
    with pytest.raises(error):
        verify(backup)
    with pytest.raises(error):
        restore(backup, tmp_path / "data")
    assert not (tmp_path / "data").exists()
