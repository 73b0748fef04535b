import pytest

from mosaik._util.text_files import decode_text, iter_text
from mosaik.errors import ConfigError

TEXT = "Zoë 😀\r\nnext\n"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
def test_a_byte_order_mark_selects_the_encoding(encoding):
    content = f"\ufeff{TEXT}".encode(encoding)
    assert decode_text(content, "a.key") == TEXT
    assert "".join(iter_text((bytes([byte]) for byte in content), "windows-1252")) == TEXT


def test_a_file_without_a_mark_is_utf_8_unless_another_encoding_is_named():
    assert decode_text(TEXT.encode(), "a.key") == TEXT
    assert decode_text(b"", "a.key") == ""
    assert "".join(iter_text([b"Zo\xeb"], "cp1252")) == "Zoë"


def test_the_error_for_other_bytes_does_not_hold_them():
    with pytest.raises(ConfigError, match=r"^a\.key is not UTF-8 text") as caught:
        decode_text(b"secret\xeb", "a.key")
    assert caught.value.__context__ is None
