"""Covers raft/journal/recovery.py: which data is recovered, truncated or refused."""

from pathlib import Path

import pytest

from raft.errors import CorruptionError
from raft.journal.frame import (
    FRAME_ALIGNMENT,
    HEADER_BYTES,
    decode_header,
    encode_frame,
    find_newer_header,
    frame_size,
    read_frame,
)
from raft.journal.record import (
    StateRecord,
    encode_entry_header,
    encode_state,
    encode_trim,
    encode_truncate,
    encode_vote,
)
from raft.journal.recovery import JournalRecovery
from tests.unit.raft.journal.journals import SEED, append, command, open_small, recover, segments, write

pytestmark = pytest.mark.usefixtures("unpadded")

SECTOR = FRAME_ALIGNMENT
FIRST = Path("0000000000000001.segment")


def contents(directory: Path) -> list[tuple[Path, bytes]]:
    return [(file, file.read_bytes()) for file in segments(directory)]


def changed(data: bytes, at: int, new: bytes) -> bytes:
    return data[:at] + new + data[at + len(new) :]


def last_index(recovery: JournalRecovery) -> int:
    return recovery.log.next_index - 1


@pytest.fixture
def five_frames(tmp_path):
    """Return a segment with the entries 1 to 5, each in a frame of one sector."""
    journal = open_small(tmp_path / "j")
    append(journal, 1, 5)
    journal.files.finish()
    journal.files.close()
    ((file, data),) = contents(tmp_path / "j")
    assert file.name == FIRST.name
    assert len(data) == 5 * SECTOR
    return file, data


@pytest.fixture
def three_segments(tmp_path):
    """Return three segments with the entries 1 to 20, at most eight frames each."""
    journal = open_small(tmp_path / "j")
    append(journal, 1, 20)
    journal.files.finish()
    journal.files.close()
    found = contents(tmp_path / "j")
    assert [len(data) for _, data in found] == [8 * SECTOR, 8 * SECTOR, 4 * SECTOR]
    return found


@pytest.fixture
def reused(tmp_path):
    """Return a journal whose active segment is a reused file, with old frames after its end."""
    journal = open_small(tmp_path / "j")
    journal.log.setCurrentTerm(1, "n1")
    for index in range(1, 27):
        journal.log.trim(index - 4)
        append(journal, index, index)
    journal.files.close()
    found = contents(tmp_path / "j")
    file, data = found[-1]
    end = recover(found).segments[-1].end
    leftover = decode_header(data, end, SEED)
    assert leftover is not None, "the test needs an older frame behind the end"
    assert leftover.sequence < recover(found).sequence
    return found[:-1], file, data, end


class TestTornEnd:
    """Recovery truncates a last frame that was never fsynced."""

    def test_intact_journal_is_recovered_completely(self, five_frames):
        recovery = recover([five_frames])
        assert recovery.log.entries == [(command(index), index, 1) for index in range(1, 6)]
        assert (recovery.sequence, recovery.torn_bytes) == (5, 0)
        assert (recovery.segments[-1].last_frame, recovery.segments[-1].end) == (4 * SECTOR, 5 * SECTOR)

    @pytest.mark.parametrize("rest", ["missing", "zeros"])
    def test_last_frame_torn_at_any_byte_is_truncated(self, five_frames, rest):
        file, data = five_frames
        frame_end = len(data[4 * SECTOR :].rstrip(b"\0"))  # the rest of the sector is padding
        for size in range(frame_end):
            torn = data[: 4 * SECTOR + size]
            torn += bytes(SECTOR - size) if rest == "zeros" else b""
            recovery = recover([(file, torn)])
            assert last_index(recovery) == 4
            assert recovery.segments[-1].end == 4 * SECTOR

    def test_number_of_truncated_bytes_is_reported(self, five_frames):
        file, data = five_frames
        assert recover([(file, data[: 4 * SECTOR + 100])]).torn_bytes == 100
        assert recover([(file, changed(data, 4 * SECTOR + 60, b"?"))]).torn_bytes == SECTOR
        assert recover([(file, data[: 4 * SECTOR])]).torn_bytes == 0

    def test_damaged_last_frame_is_dropped_as_a_torn_write(self, five_frames):
        """Without a later frame in the journal, nothing proves that the last one was ever fsynced."""
        file, data = five_frames
        for at in range(4 * SECTOR, 5 * SECTOR):
            assert last_index(recover([(file, changed(data, at, bytes([data[at] ^ 0xFF])))])) == 4

    def test_journal_with_a_torn_first_frame_is_empty(self, five_frames):
        file, data = five_frames
        recovery = recover([(file, data[:40])])
        assert (recovery.log.entries, recovery.segments, recovery.sequence) == ([], [], 0)

    def test_journal_ends_in_the_previous_segment_if_a_segments_first_frame_is_torn(self, three_segments):
        (first, second, (file, data)) = three_segments
        recovery = recover([first, second, (file, changed(data[:SECTOR], 100, b"?"))])
        assert last_index(recovery) == 16
        assert (recovery.segments[-1].number, recovery.segments[-1].end) == (2, 8 * SECTOR)
        assert recovery.torn_bytes == SECTOR

    def test_torn_frame_is_ignored_if_writing_resumed_in_a_new_segment(self, tmp_path):
        journal = open_small(tmp_path)
        append(journal, 1, 8)
        journal.files.close()
        (file,) = segments(tmp_path)
        file.write_bytes(changed(file.read_bytes(), 7 * SECTOR + 60, b"?"))
        journal = open_small(tmp_path)
        assert journal.torn_bytes == SECTOR
        append(journal, 8, 10, size=600)
        journal.files.close()
        assert [int(file.stem) for file in segments(tmp_path)] == [1, 2]
        assert last_index(recover(contents(tmp_path))) == 10

    def test_payload_that_imitates_a_frame_does_not_make_a_torn_write_look_like_corruption(self, tmp_path):
        """Recovery treats a valid frame after a damaged frame as corruption.

        A payload cannot pass as a frame, because clients do not know the seed of the journal's checksums.
        """
        fake = b"".join(encode_frame([b""], sequence=900, previous=0, seed=SEED ^ 1).buffers)
        journal = open_small(tmp_path, segment_bytes=1 << 20)
        append(journal, 1, 3)
        journal.log.add(b"\0" + fake * 9, 4, 1)
        write(journal)
        journal.files.close()
        ((file, data),) = contents(tmp_path)
        aligned = data.rindex(fake[:4]) // SECTOR * SECTOR
        torn = changed(changed(data, aligned, fake), 3 * SECTOR + 50, b"?")
        assert last_index(recover([(file, torn)])) == 3


class TestFlippedBit:
    """The checksums locate a single flipped bit, so recovery corrects it."""

    @pytest.mark.slow
    @pytest.mark.parametrize("frame", [0, 2, 4])
    def test_any_flipped_bit_in_a_short_frame_is_corrected(self, five_frames, frame):
        """In the last frame, a flipped bit would otherwise look like a torn write."""
        file, data = five_frames
        for bit in range(frame * SECTOR * 8, (frame + 1) * SECTOR * 8):
            recovery = recover([(file, changed(data, bit // 8, bytes([data[bit // 8] ^ 1 << bit % 8])))])
            assert recovery.log.entries == [(command(index), index, 1) for index in range(1, 6)]
            assert recovery.corrected == [(file, frame * SECTOR)]

    def test_flipped_bit_in_the_header_of_a_long_last_frame_is_corrected_on_disk(self, tmp_path):
        journal = open_small(tmp_path, segment_bytes=1 << 20)
        append(journal, 1, 3, size=5000)
        journal.files.close()
        ((file, data),) = contents(tmp_path)
        at = recover([(file, data)]).segments[-1].last_frame
        for bit in range(at * 8, (at + HEADER_BYTES) * 8):
            file.write_bytes(changed(data, bit // 8, bytes([data[bit // 8] ^ 1 << bit % 8])))
            journal = open_small(tmp_path, segment_bytes=1 << 20)
            journal.files.close()
            assert journal.log[-1][1] == 3
            assert file.read_bytes() == data

    def test_flipped_bit_in_the_first_frame_of_a_trimmed_journal_is_corrected(self, reused):
        before, file, data, _ = reused
        (head, head_data), *rest = [*before, (file, data)]
        damaged = changed(head_data, 8, bytes([head_data[8] ^ 2]))
        recovery = recover([(head, damaged), *rest])
        assert (last_index(recovery), recovery.corrected) == (26, [(head, 0)])


class TestDamage:
    """A valid frame after a damaged one proves that acknowledged entries are lost, so recovery fails."""

    def test_damage_in_the_middle_is_reported_with_file_and_offset(self, five_frames):
        file, data = five_frames
        for at in range(2 * SECTOR, 3 * SECTOR):
            damaged = changed(data, at, bytes([data[at] ^ 0xFF]))
            with pytest.raises(CorruptionError) as raised:
                recover([(file, damaged)])
            assert (raised.value.file, raised.value.offset) == (file, 2 * SECTOR)
            assert raised.value.expected == "frame 3"
            assert raised.value.found.endswith(f"and frame 4 at byte {3 * SECTOR}")

    @pytest.mark.parametrize(
        ("offset", "zeros", "damaged"),
        [
            (0, SECTOR, (0, 0)),
            (7 * SECTOR, SECTOR, (0, 7)),
            (2 * SECTOR, 6 * SECTOR, (0, 2)),
            (0, 8 * SECTOR, (0, 0)),
            (8 * SECTOR, SECTOR, (1, 0)),
            (8 * SECTOR, 8 * SECTOR, (0, 8)),
            (15 * SECTOR, SECTOR, (1, 7)),
            (12 * SECTOR, 4 * SECTOR, (1, 4)),
            (12 * SECTOR, 5 * SECTOR, (2, 0)),
            (16 * SECTOR, SECTOR, (2, 0)),
            (18 * SECTOR, SECTOR, (2, 2)),
        ],
    )
    def test_lost_sectors_before_a_newer_frame_are_detected(self, three_segments, offset, zeros, damaged):
        data = bytearray(b"".join(data for _, data in three_segments))
        data[offset : offset + zeros] = bytes(zeros)
        lost = [
            (file, bytes(data[at * 8 * SECTOR : (at + 1) * 8 * SECTOR])) for at, (file, _) in enumerate(three_segments)
        ]
        with pytest.raises(CorruptionError) as raised:
            recover(lost)
        segment, sector = damaged
        assert (raised.value.file, raised.value.offset) == (three_segments[segment][0], sector * SECTOR)

    def test_two_damaged_frames_at_the_end_are_not_a_torn_write(self, five_frames):
        """The second frame was begun only after the first was fsynced, so recovery must report corruption."""
        file, data = five_frames
        damaged = changed(changed(data, 3 * SECTOR + 60, b"?"), 4 * SECTOR + 60, b"?")
        with pytest.raises(CorruptionError) as raised:
            recover([(file, damaged)])
        assert raised.value.offset == 3 * SECTOR

    def test_lost_write_that_exposes_an_older_frame_is_detected(self, three_segments):
        (file, data), *rest = three_segments
        with pytest.raises(CorruptionError) as raised:
            recover([(file, changed(data, 5 * SECTOR, data[2 * SECTOR : 3 * SECTOR])), *rest])
        assert raised.value.offset == 5 * SECTOR

    def test_frame_from_another_history_is_detected_by_the_checksum_chain(self, five_frames):
        file, data = five_frames
        record = encode_entry_header(b"\0other", 5, 1) + b"\0other"
        other = b"".join(encode_frame([record], sequence=5, previous=1, seed=SEED).buffers)
        with pytest.raises(CorruptionError, match="a frame that follows checksum") as raised:
            recover([(file, changed(data, 4 * SECTOR, other))])
        assert raised.value.offset == 4 * SECTOR

    def test_segments_of_another_journal_are_not_recovered(self, five_frames):
        file, data = five_frames
        recovery = JournalRecovery(SEED + 1)
        recovery.feed(1, file, data)
        assert recovery.segments == []
        with pytest.raises(CorruptionError):
            JournalRecovery(SEED + 1).feed(7, file, data)


class TestReusedFile:
    """A reused file still contains old frames, which recovery recognises by their lower sequence numbers."""

    def test_old_frames_after_the_end_are_ignored(self, reused):
        before, file, data, _ = reused
        recovery = recover([*before, (file, data)])
        assert last_index(recovery) == 26
        assert recovery.torn_bytes == 0
        assert recovery.log.entries[-1] == (command(26), 26, 1)

    def test_every_old_frame_has_a_lower_sequence_number(self, reused):
        before, file, data, _ = reused
        last = recover([*before, (file, data)]).sequence
        for _, held in [*before, (file, data)]:
            assert find_newer_header(held, 0, last, SEED) is None

    def test_frame_torn_over_old_frames_is_truncated(self, reused):
        before, file, data, end = reused
        last = end - SECTOR
        older = data[end : end + SECTOR]
        for size in range(SECTOR):
            recovery = recover([*before, (file, changed(data, last + size, older[size:]))])
            if data[last : last + size] + older[size:] != data[last:end]:
                assert last_index(recovery) == 25
                assert recovery.segments[-1].end == last

    def test_damage_is_still_detected_in_a_reused_file(self, reused):
        before, file, data, end = reused
        with pytest.raises(CorruptionError) as raised:
            recover([*before, (file, changed(data, end - 2 * SECTOR + 60, b"?"))])
        assert (raised.value.file, raised.value.offset) == (file, end - 2 * SECTOR)


class TestTrimmedSegments:
    """Each segment begins with the log's state, so that older segments can be trimmed."""

    def test_loss_of_the_oldest_segment_is_detected(self, three_segments):
        with pytest.raises(CorruptionError) as raised:
            recover(three_segments[1:])
        assert (raised.value.expected, raised.value.found) == ("entry 1", "entry 9")
        assert raised.value.file == three_segments[1][0]

    def test_damaged_first_frame_of_a_trimmed_journal_is_refused(self, reused):
        before, file, data, _ = reused
        assert int((before or [(file, data)])[0][0].stem) > 1
        head, head_data = before[0] if before else (file, data)
        with pytest.raises(CorruptionError, match="a complete frame") as raised:
            recover([(head, changed(head_data, 60, b"?")), *before[1:]])
        assert (raised.value.file, raised.value.offset) == (head, 0)

    def test_term_and_vote_outlive_their_segment(self, reused):
        before, file, data, _ = reused
        recovery = recover([*before, (file, data)])
        assert (recovery.log.term, recovery.log.voted_for) == (1, "n1")


def one_segment(*groups: list[bytes]) -> bytes:
    """Return the bytes of a first segment that contains these write groups."""
    data, previous = b"", 0
    for sequence, parts in enumerate(groups, 1):
        frame = encode_frame(parts, sequence=sequence, previous=previous, seed=SEED)
        data, previous = data + b"".join(frame.buffers), frame.checksum
    return data


def entry(index: int, term: int = 1) -> bytes:
    return encode_entry_header(b"\0", index, term) + b"\0"


HEAD = encode_state(StateRecord(0, None, 1, 1))


@pytest.mark.parametrize(
    ("groups", "expected"),
    [
        ([[HEAD, entry(2)]], "entry 1"),
        ([[HEAD, entry(1), entry(1)]], "entry 2"),
        ([[HEAD, entry(1, term=2), entry(2, term=1)]], "an entry of term 2 or later"),
        ([[HEAD, encode_vote(3, None), encode_vote(2, "n1")]], "a vote in term 3 or later"),
        ([[HEAD, entry(1), encode_truncate(3)]], "a truncation above entry 1 and below 2"),
        ([[HEAD, entry(1), encode_truncate(1)]], "a truncation above entry 1 and below 2"),
        ([[HEAD, entry(1), encode_trim(2)]], "a trim at entry 1 or above and below 2"),
        ([[encode_state(StateRecord(0, None, 5, 4))]], "a first index that does not exceed the next index"),
        ([[entry(1)]], "a state record at the start of a segment, and only there"),
        ([[HEAD, HEAD]], "a state record at the start of a segment, and only there"),
        ([[HEAD], [HEAD]], "a state record at the start of a segment, and only there"),
    ],
)
def test_inconsistent_records_are_refused_despite_valid_checksums(groups, expected):
    with pytest.raises(CorruptionError) as raised:
        recover([(FIRST, one_segment(*groups))])
    assert raised.value.expected == expected
    assert raised.value.offset == sum(frame_size(sum(map(len, parts))) for parts in groups[:-1]) + 32


def test_state_at_the_start_of_a_segment_must_match_the_earlier_records():
    first = encode_frame([HEAD, entry(1)], sequence=1, previous=0, seed=SEED)
    wrong = encode_state(StateRecord(0, None, 1, 3))
    second = encode_frame([wrong, entry(3)], sequence=2, previous=first.checksum, seed=SEED)
    with pytest.raises(CorruptionError) as raised:
        recover([(FIRST, b"".join(first.buffers)), (Path("0000000000000002.segment"), b"".join(second.buffers))])
    assert raised.value.expected == str(StateRecord(0, None, 1, 2))
    assert raised.value.found == str(StateRecord(0, None, 1, 3))


def test_error_about_an_entry_does_not_show_its_content():
    with pytest.raises(CorruptionError) as raised:
        recover([(FIRST, one_segment([HEAD, entry(2)]))])
    assert raised.value.found.startswith("entry 2 of term 1, ")


def test_empty_first_segment_of_a_trimmed_journal_is_refused():
    with pytest.raises(CorruptionError, match="the end of the file"):
        recover([(Path("0000000000000002.segment"), b"")])


def test_replay_of_a_single_segment_stops_at_a_frame_that_does_not_continue_it(five_frames):
    file, data = five_frames
    recovery = JournalRecovery(SEED, keeps_commands=False)
    recovery.feed_alone(1, file, [read_frame(data, number * SECTOR, SEED) for number in (0, 1, 3)])
    assert recovery.log.entries == [(b"", 1, 1), (b"", 2, 1)]
