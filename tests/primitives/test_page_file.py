"""What the page file keeps from another user, and from a thief of the disk."""

from pathlib import Path

import pytest

from mosaik import EncryptionKey
from mosaik.primitives.page_file import PageFile, UnreadablePage
from tests.platforms import needs_posix

BLOCK = 4096


@pytest.mark.parametrize("forgery", ["changed", "swapped", "plaintext"])
def test_encrypted_page_that_is_forged_is_unreadable(forgery: str, tmp_path: Path) -> None:
    file = PageFile(tmp_path / "pages", EncryptionKey.generate())
    extent = file.write(b"balance: 1")
    file.write(b"balance: 9")
    assert file.read(extent) == b"balance: 1"
    stored = file.path.read_bytes()
    assert b"balance" not in stored
    forged = {
        "changed": bytes([stored[0] ^ 1]),
        "swapped": stored[BLOCK : 2 * BLOCK],
        "plaintext": b"balance: 9",
    }[forgery]
    with file.path.open("r+b") as disk:
        disk.write(forged)
    with pytest.raises(UnreadablePage):
        file.read(extent)


@needs_posix("file modes")
def test_page_file_is_private_to_its_owner(tmp_path: Path) -> None:
    file = PageFile(tmp_path / "group" / "pages", None)
    file.write(b"row")
    assert [each.stat().st_mode & 0o077 for each in (file.path, file.path.parent)] == [0, 0]
