"""Node keys and data directories: persistence, locking and permissions."""

import os
import signal
import stat
import subprocess
import sys
from pathlib import Path

import pytest

from mosaik.errors import ConfigError
from mosaik.primitives.peer import SecretKey
from mosaik.transport.identity import DirectoryLock, Identity, read_key_file, write_key_file
from tests.platforms import needs_posix

HOLD = """
import sys
from mosaik.transport.identity import Identity
identity = Identity.in_directory(sys.argv[1])
print(identity.peer, flush=True)
sys.stdin.read()
"""


def test_identity_persists_in_data_directory(tmp_path: Path) -> None:
    first = Identity.in_directory(tmp_path / "node" / "1")
    first.close()
    reopened = Identity.in_directory(tmp_path / "node" / "1")
    assert reopened.peer == first.peer
    assert reopened.durable
    assert reopened.data_dir == tmp_path / "node" / "1"
    reopened.close()
    reopened.close()


@needs_posix("file modes")
def test_key_and_directory_are_private_despite_umask(tmp_path: Path) -> None:
    old = os.umask(0)
    try:
        identity = Identity.in_directory(tmp_path / "node")
    finally:
        os.umask(old)
    key = tmp_path / "node" / "key"
    assert stat.S_IMODE(key.stat().st_mode) == 0o600
    assert stat.S_IMODE(key.parent.stat().st_mode) == 0o700
    assert sorted(p.name for p in key.parent.iterdir()) == ["key", "lock"]
    assert identity.secret.reveal().hex() not in repr(identity)
    identity.close()


@pytest.mark.parametrize("mode", [0o640, 0o604, 0o660])
@needs_posix("file modes")
def test_key_readable_by_others_is_refused(tmp_path: Path, mode: int) -> None:
    Identity.in_directory(tmp_path).close()
    (tmp_path / "key").chmod(mode)
    with pytest.raises(ConfigError, match=r"can be read by others.*chmod 600"):
        Identity.in_directory(tmp_path)
    with pytest.raises(ConfigError, match="can be read by others"):
        read_key_file(tmp_path / "key")
    (tmp_path / "key").chmod(0o600)
    Identity.in_directory(tmp_path).close()  # the failed attempts released the lock


@needs_posix("file modes")
def test_key_owned_by_another_user_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    Identity.in_directory(tmp_path).close()
    uid = os.geteuid()
    monkeypatch.setattr(os, "geteuid", lambda: uid + 1)
    with pytest.raises(ConfigError, match="belongs to user"):
        Identity.in_directory(tmp_path)


@pytest.mark.parametrize("content", [b"", b"nonsense", b"ab" * 31, b"ab" * 33, b"\xff" * 64])
def test_corrupt_key_is_refused_and_left_unchanged(tmp_path: Path, content: bytes) -> None:
    Identity.in_directory(tmp_path).close()
    (tmp_path / "key").write_bytes(content)
    reason = "64 hexadecimal digits" if content.isascii() else "not UTF-8"
    with pytest.raises(ConfigError, match=f"{reason}.*from a copy"):
        Identity.in_directory(tmp_path)
    assert (tmp_path / "key").read_bytes() == content


def test_key_file_is_never_overwritten(tmp_path: Path) -> None:
    secret = SecretKey.generate()
    write_key_file(tmp_path / "mine", secret)
    with pytest.raises(ConfigError, match="never overwritten"):
        write_key_file(tmp_path / "mine", SecretKey.generate())
    assert read_key_file(tmp_path / "mine").peer == secret.peer
    assert [p.name for p in tmp_path.iterdir()] == ["mine"]


def test_leftover_temporary_key_file_does_not_block_start(tmp_path: Path) -> None:
    """In a container every start has the same pid, so a name based on the pid alone would collide."""
    leftover = tmp_path / f".key.{os.getpid()}"
    leftover.write_bytes(b"half a k")
    identity = Identity.in_directory(tmp_path)
    identity.close()
    assert not leftover.exists()
    leftover.write_bytes(b"half a k")
    path = tmp_path / "key2"
    path.with_name(f".key2.{os.getpid()}").write_bytes(b"half a k")
    write_key_file(path, SecretKey.generate())
    assert path.exists()


def test_missing_key_file_raises_identity_error(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="cannot be read: No such file"):
        read_key_file(tmp_path / "none")


def test_uncreatable_directory_raises_identity_error(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(ConfigError, match="cannot be created"):
        Identity.in_directory(tmp_path / "file" / "node")


def test_external_secret_is_not_written_to_directory(tmp_path: Path) -> None:
    secret = SecretKey.generate()
    identity = Identity.in_directory(tmp_path, secret=secret)
    assert identity.peer == secret.peer
    assert not (tmp_path / "key").exists()
    identity.close()


def test_directory_lock_excludes_second_node_in_same_process(tmp_path: Path) -> None:
    identity = Identity.in_directory(tmp_path)
    with pytest.raises(ConfigError, match=f"in use by process {os.getpid()}"):
        Identity.in_directory(tmp_path)
    identity.close()
    Identity.in_directory(tmp_path).close()


@pytest.mark.slow
def test_directory_lock_is_held_until_process_dies(tmp_path: Path) -> None:
    with subprocess.Popen(
        [sys.executable, "-c", HOLD, str(tmp_path)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as holder:
        assert holder.stdout is not None
        peer = holder.stdout.readline().strip()
        with pytest.raises(ConfigError, match=f"in use by process {holder.pid}"):
            Identity.in_directory(tmp_path)
        holder.send_signal(signal.SIGKILL)
        holder.wait()
    identity = Identity.in_directory(tmp_path)
    assert str(identity.peer) == peer
    identity.close()


def test_unreleased_lock_warns_on_collection(tmp_path: Path) -> None:
    lock = DirectoryLock(tmp_path / "lock")
    with pytest.warns(ResourceWarning, match="was not released"):
        del lock


@needs_posix("a limit on the size of files")
def test_key_file_is_not_created_after_a_short_write(tmp_path: Path) -> None:
    import resource

    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    secret = SecretKey.generate()
    resource.setrlimit(resource.RLIMIT_FSIZE, (10, limits[1]))
    try:
        with pytest.raises(ConfigError, match="cannot be written"):
            write_key_file(tmp_path / "key", secret)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert not list(tmp_path.iterdir())
