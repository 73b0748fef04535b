"""Files behave alike on all systems."""

import os
import sys
from pathlib import Path

import pytest

from mosaik._system.files import open_file, open_movable, read_at, write_at
from mosaik._util.secret_file import KeyFile, read_secret_file, write_new_file
from mosaik.errors import ConfigError
from mosaik.storage.url import StorageURL


@pytest.mark.parametrize("missing", [(), ("pread", "pwrite")])
def test_positioned_io_keeps_every_byte(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, missing: tuple[str, ...]
) -> None:
    for name in missing:
        monkeypatch.delattr(os, name, raising=False)
    descriptor = open_file(tmp_path / "file", os.O_RDWR | os.O_CREAT)
    write_at(descriptor, b"\r\n\x1a\n", 2)
    write_at(descriptor, b"a", 0)
    assert read_at(descriptor, 9, 1) == b"\0\r\n\x1a\n"
    os.close(descriptor)
    assert (tmp_path / "file").read_bytes() == b"a\0\r\n\x1a\n"


def test_movable_file_is_readable_after_its_deletion(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_bytes(b"content")
    with open(path, "rb", opener=open_movable) as file:
        path.unlink()
        assert file.read() == b"content"
    assert not path.exists()


def test_new_secret_is_private_unlike_a_file_that_all_can_read(tmp_path: Path) -> None:
    write_new_file(tmp_path / "secret", "key", b"1")
    assert read_secret_file(tmp_path / "secret", "key", limit=1) == b"1"
    public = tmp_path / "public"
    public.write_bytes(b"1")
    public.chmod(0o644)
    if sys.platform == "win32":
        assert os.system(f'icacls "{public}" /grant *S-1-1-0:R') == 0
    KeyFile(public, "key", limit=1).require_trusted()
    with pytest.raises(ConfigError, match="can be read by others"):
        read_secret_file(public, "key", limit=1)


def test_storage_url_accepts_each_spelling_of_a_local_path(tmp_path: Path) -> None:
    path = tmp_path / "a b"
    url = StorageURL.from_path("file", path)
    assert url.file_path() == path
    assert url.text() == path.as_uri()
    assert StorageURL.parse(path.as_uri()) == url
    assert StorageURL.parse(f"file://{path}") == url


@pytest.mark.skipif(sys.platform != "win32", reason="only Windows has drives")
def test_storage_url_refuses_a_bare_path_and_suggests_its_url() -> None:
    with pytest.raises(ConfigError, match=r"as in sqlite:///C:/data/log$"):
        StorageURL.parse(r"C:\data\log")
