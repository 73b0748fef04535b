"""Files of keys: nobody else reads them, nothing is overwritten, nothing is left by halves."""

from __future__ import annotations

import os
import stat
from pathlib import Path

import pytest

from mosaik._util.secret_file import KeptFile, read_secret_file, write_new_file
from mosaik.errors import ConfigError


def test_what_is_written_is_read_and_is_its_owner_s_alone(tmp_path: Path) -> None:
    path = tmp_path / "key"
    before = os.umask(0)
    try:
        write_new_file(path, "test key", b"secret")
    finally:
        os.umask(before)
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert read_secret_file(path, "test key", limit=6) == b"secret"


@pytest.mark.parametrize("mode", [0o640, 0o620, 0o604, 0o602, 0o610, 0o601, 0o644])
def test_a_secret_that_others_can_have_is_refused(tmp_path: Path, mode: int) -> None:
    path = tmp_path / "key"
    write_new_file(path, "test key", b"secret")
    path.chmod(mode)
    with pytest.raises(ConfigError, match=f"mode {mode:04o}.*chmod 600 {path}"):
        read_secret_file(path, "test key", limit=100)
    kept = KeptFile(path, "test key", limit=100)
    assert kept.content == b"secret", "what is no secret may be read by anybody"
    assert repr(kept) == f"KeptFile({path}, mode={mode:04o}, 6 bytes)"


@pytest.mark.parametrize("mode", [0o660, 0o620, 0o602, 0o666])
def test_a_public_key_that_others_can_change_is_refused(tmp_path: Path, mode: int) -> None:
    path = tmp_path / "key"
    write_new_file(path, "test key", b"public")
    path.chmod(0o644)
    KeptFile(path, "test key", limit=100).refuse_writers()
    path.chmod(mode)
    with pytest.raises(ConfigError, match=f"mode {mode:04o}.*chmod go-w {path}"):
        KeptFile(path, "test key", limit=100).refuse_writers()


def test_another_user_s_file_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its owner can change it at any time."""
    path = tmp_path / "key"
    write_new_file(path, "test key", b"secret")
    me = os.geteuid()
    monkeypatch.setattr(os, "geteuid", lambda: me + 1)
    with pytest.raises(ConfigError, match=f"belongs to user {me}, not to {me + 1}"):
        read_secret_file(path, "test key", limit=100)
    kept = KeptFile(path, "test key", limit=100)
    if me:
        with pytest.raises(ConfigError, match=f"belongs to user {me}, who can put"):
            kept.refuse_writers()
    else:
        kept.refuse_writers()  # root may change anything anyway


def test_a_key_is_never_overwritten(tmp_path: Path) -> None:
    path = tmp_path / "key"
    write_new_file(path, "test key", b"first")
    with pytest.raises(ConfigError, match=r"test key.*exists"):
        write_new_file(path, "test key", b"second")
    (tmp_path / "link").symlink_to(tmp_path / "elsewhere")
    with pytest.raises(ConfigError, match="exists"):
        write_new_file(tmp_path / "link", "test key", b"second")
    assert path.read_bytes() == b"first"
    assert not (tmp_path / "elsewhere").exists()


def test_half_a_key_is_not_left_behind(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(descriptor: int) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(os, "fsync", full)
    with pytest.raises(ConfigError, match="No space left"):
        write_new_file(tmp_path / "key", "test key", b"secret")
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("name", ["nowhere", "no/such/directory", ".", "null\0byte"])
def test_what_cannot_be_read_or_made_is_said(tmp_path: Path, name: str) -> None:
    with pytest.raises(ConfigError, match="cannot be read"):
        read_secret_file(tmp_path / name, "test key", limit=100)
    if name != "nowhere":
        with pytest.raises(ConfigError, match="cannot be made"):
            write_new_file(tmp_path / name, "test key", b"secret")


def test_a_file_has_a_longest_length(tmp_path: Path) -> None:
    path = tmp_path / "key"
    write_new_file(path, "test key", bytes(101))
    with pytest.raises(ConfigError, match="longer than 100 bytes"):
        read_secret_file(path, "test key", limit=100)
