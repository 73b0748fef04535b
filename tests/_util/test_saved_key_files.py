"""Keys, credentials and tickets are read as Windows' tools save them."""

import io
import sys

import pytest

from mosaik import ConfigError, Credential, EncryptionKey, GroupKey
from mosaik._util.secret_file import KeyFile, holds_credential, write_new_file
from mosaik.cli import main
from mosaik.primitives.ids import PeerId
from mosaik.tickets import Hs256, JwtTicketBuilder, load_signing_key

encodings = pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])


@encodings
def test_key_with_a_byte_order_mark_is_the_same_key(tmp_path, encoding):
    def resaved(key):
        key.write_file(path := tmp_path / type(key).__name__)
        path.write_text(path.read_text(), encoding=encoding, newline="\r\n")
        return path

    key, encryption, signing = GroupKey.generate(), EncryptionKey.generate(), Hs256.random()
    assert GroupKey.from_file(resaved(key)).reveal() == key.reveal()
    assert EncryptionKey.from_file(resaved(encryption)).id == encryption.id
    assert load_signing_key(resaved(signing)) == signing
    credential = key.issue(
        "web", role="read", prefixes=[letter * 199 + "/" for letter in "abcdefgh"]
    )
    assert holds_credential(path := resaved(credential))
    assert Credential.from_file(path).reveal() == credential.reveal()


@encodings
def test_ticket_on_standard_input_may_have_a_byte_order_mark(encoding, monkeypatch):
    token = JwtTicketBuilder(Hs256.random()).build(PeerId.random()).data.decode()
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(f"{token}\r\n".encode(encoding))))
    assert main(["ticket", "inspect", "-"]) == 0


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (b"\x30\x82\xff", "not UTF-8.*DER"),
        (b"a" * 9, "longer than 8"),
        (b"\xff" * 99, "longer than 8"),
    ],
)
def test_binary_or_long_key_file_is_refused(tmp_path, content, reason):
    write_new_file(tmp_path / "key", "key", content)
    with pytest.raises(ConfigError, match=reason):
        KeyFile(tmp_path / "key", "key", limit=8)
