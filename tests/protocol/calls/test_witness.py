"""What a witness costs where it is of no use. `tests/client/test_witness.py` has the safety rules."""

from unittest.mock import Mock

from mosaik.protocol.calls.witness import _LOOK_INTERVAL, WitnessReader


def test_reader_without_a_file_looks_rarely_and_still_finds_a_new_one() -> None:
    files = Mock()
    files.open.side_effect = FileNotFoundError
    reader = WitnessReader(files)
    assert not any(reader.read(b"cluster") for _ in range(10 * _LOOK_INTERVAL))
    assert files.open.call_count == _LOOK_INTERVAL + 9

    files.open.side_effect = None
    file = files.open.return_value
    file.read.return_value = b"evidence"
    assert [reader.read(b"cluster") for _ in range(_LOOK_INTERVAL)][-1] == b"evidence"

    file.is_locked.side_effect = [False, True]  # The successor of a file is found at once.
    assert [reader.read(b"cluster") for _ in range(2)] == [b"", b"evidence"]
