"""Key files: writing, permission checks, and detection of the key type."""

from __future__ import annotations

import stat
from pathlib import Path

import pytest

from mosaik.errors import ConfigError
from mosaik.tickets import (
    EdDsaSigningKey,
    Es256SigningKey,
    SigningKey,
    load_signing_key,
    load_verifying_key,
)
from tests.tickets.forge import KEYS
from tests.tickets.keys.test_keys import OTHER_PEMS

PAIRS = [key for key in KEYS if key.crv]
NAMES = [key.algorithm for key in PAIRS]


@pytest.mark.parametrize("key", PAIRS, ids=NAMES)
def test_key_pair_round_trips_through_files(key: SigningKey, tmp_path: Path) -> None:
    secret, public = tmp_path / "secret", tmp_path / "public"
    key.write_file(secret)
    key.verifying_key().write_file(public)
    assert stat.S_IMODE(secret.stat().st_mode) == 0o600
    assert load_signing_key(secret) == key
    assert load_verifying_key(public) == key.verifying_key()
    assert stat.S_IMODE(public.stat().st_mode) == 0o644
    assert secret.read_text().startswith("-----BEGIN PRIVATE KEY-----")
    with pytest.raises(ConfigError, match="never overwritten"):
        key.write_file(secret)


@pytest.mark.parametrize("key", PAIRS, ids=NAMES)
def test_secret_key_readable_by_others_is_refused(key: SigningKey, tmp_path: Path) -> None:
    path = tmp_path / "key"
    key.write_file(path)
    for mode in (0o640, 0o604, 0o644):
        path.chmod(mode)
        for read in (load_signing_key, load_verifying_key):
            with pytest.raises(ConfigError, match=f"chmod 600 {path}"):
                read(path)


def test_world_readable_public_key_is_accepted(tmp_path: Path) -> None:
    path = tmp_path / "key"
    key = Es256SigningKey.random().verifying_key()
    key.write_file(path)
    path.chmod(0o444)
    assert load_verifying_key(path) == key


def test_public_key_writable_by_others_is_refused(tmp_path: Path) -> None:
    """A user who can replace the key can issue tickets."""
    path = tmp_path / "key"
    Es256SigningKey.random().verifying_key().write_file(path)
    path.chmod(0o666)
    with pytest.raises(ConfigError, match=f"chmod go-w {path}"):
        load_verifying_key(path)


def test_loading_wrong_half_names_file_and_problem(tmp_path: Path) -> None:
    secret, public = tmp_path / "secret", tmp_path / "public"
    key = EdDsaSigningKey.random()
    key.write_file(secret)
    key.verifying_key().write_file(public)
    with pytest.raises(ConfigError, match=rf"{secret}.*verifying_key\(\)"):
        load_verifying_key(secret)
    with pytest.raises(ConfigError, match=f"{public}.*cannot sign"):
        load_signing_key(public)


CONTENTS: dict[str, str | bytes] = {
    "nothing": "",
    "words": "a secret",
    "hexadecimal": "00" * 32,
    "noise": b"\xff" * 40,
    "a JSON Web Key": '{"kty": "oct", "alg": "HS256", "k": "AAAA"}',
    "a certificate": "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n",
    "an oversized file": "x" * 20_000,
    **OTHER_PEMS,
}


@pytest.mark.parametrize("name", CONTENTS)
def test_invalid_key_file_error_names_path(name: str, tmp_path: Path) -> None:
    path = tmp_path / "key"
    content = CONTENTS[name]
    path.touch(0o600)
    path.write_bytes(content if isinstance(content, bytes) else content.encode())
    for load in (load_verifying_key, load_signing_key):
        with pytest.raises(ConfigError) as error:
            load(path)
        assert str(path) in str(error.value)
        assert len(str(error.value)) < 500


def test_unreadable_key_file_error_names_cause(tmp_path: Path) -> None:
    for load in (load_verifying_key, load_signing_key):
        with pytest.raises(ConfigError, match="No such file"):
            load(tmp_path / "nowhere")
        with pytest.raises(ConfigError, match="directory"):
            load(tmp_path)


def test_key_written_by_openssl_is_loaded(tmp_path: Path) -> None:
    """The files come from `openssl genpkey -algorithm ed25519` and `openssl pkey -pubout`."""
    secret = tmp_path / "secret"
    secret.touch(0o600)
    secret.write_text(
        "-----BEGIN PRIVATE KEY-----\n"
        "MC4CAQAwBQYDK2VwBCIEIJ1hsZ3v/VpguoRK9JLsLMREScVpezJpGXA7rAMcrn9g\n"
        "-----END PRIVATE KEY-----\n"
    )
    public = tmp_path / "public"
    public.write_text(
        "-----BEGIN PUBLIC KEY-----\n"
        "MCowBQYDK2VwAyEA11qYAYKxCrfVS/7TyWQHOg7hcvPapiMlrwIaaPcHURo=\n"
        "-----END PUBLIC KEY-----\n"
    )
    assert load_signing_key(secret).verifying_key() == load_verifying_key(public)
