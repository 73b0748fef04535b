"""A node's key reaches OpenSSL without lying unprotected on a disk."""

import ssl
from pathlib import Path
from unittest.mock import Mock

import pytest
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from mosaik.primitives.peer import SecretKey
from mosaik.transport import certificates


def test_key_on_disk_has_a_one_time_password_and_is_removed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    passwords: dict[bytes, Path] = {}

    def load(path: Path, password: bytes) -> None:
        with pytest.raises(TypeError, match="encrypted"):
            load_pem_private_key(path.read_bytes(), None)
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(path, password=password)
        passwords[password] = path

    monkeypatch.setattr(certificates, "file_in_memory", Mock(side_effect=OSError))
    secret = SecretKey.generate()
    for _ in range(2):
        certificates._load_certificate(Mock(load_cert_chain=load), secret)
    assert [path.exists() for path in passwords.values()] == [False, False]
