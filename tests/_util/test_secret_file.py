"""Key files are private, never overwritten, and never left partly written."""

import os
import stat
from pathlib import Path

import pytest

from mosaik._util.secret_file import KeyFile, read_secret_file, write_new_file
from mosaik.errors import ConfigError
from tests.platforms import needs_posix


@needs_posix("file modes")
def test_new_file_is_private_and_reads_back(tmp_path: Path) -> None:
    path = tmp_path / "key"
    before = os.umask(0)
    try:
        write_new_file(path, "test key", b"secret")
    finally:
        os.umask(before)
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert read_secret_file(path, "test key", limit=6) == b"secret"


@pytest.mark.parametrize("mode", [0o640, 0o620, 0o604, 0o602, 0o610, 0o601, 0o644])
@needs_posix("file modes")
def test_secret_accessible_to_other_users_is_refused(tmp_path: Path, mode: int) -> None:
    path = tmp_path / "key"
    write_new_file(path, "test key", b"secret")
    path.chmod(mode)
    with pytest.raises(ConfigError, match=f"mode {mode:04o}.*chmod 600 {path}"):
        read_secret_file(path, "test key", limit=100)
    kept = KeyFile(path, "test key", limit=100)
    assert kept.content == b"secret", "a public file needs no private mode"
    assert "secret'" not in repr(kept)


@pytest.mark.parametrize("mode", [0o660, 0o620, 0o602, 0o666])
@needs_posix("file modes")
def test_public_key_writable_by_other_users_is_refused(tmp_path: Path, mode: int) -> None:
    path = tmp_path / "key"
    write_new_file(path, "test key", b"public")
    path.chmod(0o644)
    KeyFile(path, "test key", limit=100).require_trusted()
    path.chmod(mode)
    with pytest.raises(ConfigError, match=f"mode {mode:04o}.*chmod go-w {path}"):
        KeyFile(path, "test key", limit=100).require_trusted()


@needs_posix("file modes")
def test_file_of_another_user_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its owner can change it at any time."""
    path = tmp_path / "key"
    write_new_file(path, "test key", b"secret")
    me = os.geteuid()
    monkeypatch.setattr(os, "geteuid", lambda: me + 1)
    with pytest.raises(ConfigError, match=f"belongs to user {me}, not to {me + 1}"):
        read_secret_file(path, "test key", limit=100)
    kept = KeyFile(path, "test key", limit=100)
    if me:
        with pytest.raises(ConfigError, match=f"belongs to user {me}, who can put"):
            kept.require_trusted()
    else:
        kept.require_trusted()  # root can change any file anyway


@needs_posix("symbolic links")
def test_existing_file_is_not_overwritten(tmp_path: Path) -> None:
    path = tmp_path / "key"
    write_new_file(path, "test key", b"first")
    with pytest.raises(ConfigError, match=r"test key.*exists"):
        write_new_file(path, "test key", b"second")
    (tmp_path / "link").symlink_to(tmp_path / "elsewhere")
    with pytest.raises(ConfigError, match="exists"):
        write_new_file(tmp_path / "link", "test key", b"second")
    assert path.read_bytes() == b"first"
    assert not (tmp_path / "elsewhere").exists()


@needs_posix("fsync of a directory")
@pytest.mark.usefixtures("plain_fsync")
def test_new_file_is_synced_before_its_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without the second sync, a power loss could take the key away from a node that has used it."""
    synced: list[int] = []

    def record(descriptor: int) -> None:
        synced.append(os.fstat(descriptor).st_ino)

    monkeypatch.setattr(os, "fsync", record)
    write_new_file(tmp_path / "key", "test key", b"secret")
    assert synced == [(tmp_path / "key").stat().st_ino, tmp_path.stat().st_ino]


@pytest.mark.usefixtures("plain_fsync")
def test_failed_write_removes_the_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(descriptor: int) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(os, "fsync", full)
    with pytest.raises(ConfigError, match="No space left"):
        write_new_file(tmp_path / "key", "test key", b"secret")
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("name", ["nowhere", "no/such/directory", ".", "null\0byte"])
def test_unreadable_or_uncreatable_path_raises_config_error(tmp_path: Path, name: str) -> None:
    with pytest.raises(ConfigError, match="cannot be read"):
        read_secret_file(tmp_path / name, "test key", limit=100)
    if name != "nowhere":
        with pytest.raises(ConfigError, match="cannot be created"):
            write_new_file(tmp_path / name, "test key", b"secret")


def test_file_above_the_size_limit_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "key"
    write_new_file(path, "test key", bytes(101))
    with pytest.raises(ConfigError, match="longer than 100 bytes"):
        read_secret_file(path, "test key", limit=100)
