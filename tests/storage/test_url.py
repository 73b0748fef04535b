"""Tests of storage URLs and their options."""

import errno
import os
import traceback
from enum import StrEnum
from pathlib import Path
from urllib.parse import quote

import msgspec
import pytest

from mosaik.errors import ConfigError
from mosaik.storage import Size, StorageURL
from mosaik.storage.framework.open import unavailable
from mosaik.storage.options import read_options


class Mode(StrEnum):
    SLOW = "slow"
    FAST = "fast"


class Options(msgspec.Struct, frozen=True):
    map_size: Size = Size(1024)
    mode: Mode = Mode.SLOW
    flag: bool = False
    count: int = 1


class RequiredOptions(msgspec.Struct, frozen=True):
    must: str


@pytest.mark.parametrize(
    ("text", "path"),
    [
        ("lmdb", None),
        ("memory://", None),
        ("lmdb:///", None),
        ("sqlite:///var/lib/app/raft.db", "/var/lib/app/raft.db"),
        ("lmdb:///with%20space?mode=fast", "/with space"),
    ],
)
def test_file_path_is_decoded_or_none_for_bare_name(text: str, path: str | None) -> None:
    assert StorageURL.parse(text).file_path() == (Path(path) if path else None)


@pytest.mark.parametrize(
    "text",
    [
        "lmdb",
        "sqlite:///a/b%20c.db",
        "lmdb:///a?map_size=8GiB&mode=fast",
        "postgresql://me@[::1]:5432/db",
        "postgresql://host/db",
        "postgresql://me@",
    ],
)
def test_url_text_round_trips(text: str) -> None:
    assert StorageURL.parse(text).text(password=True) == text


@pytest.mark.parametrize(
    ("text", "remedy"),
    [
        ("journal:Journal", "python://?class=module:Class"),
        ("lmdb?map_size=8GiB", "lmdb://?map_size=8GiB"),
    ],
)
def test_parse_error_for_class_or_name_with_options_shows_url(text: str, remedy: str) -> None:
    with pytest.raises(ConfigError) as caught:
        StorageURL.parse(text)
    assert remedy in str(caught.value)
    assert StorageURL.parse(remedy).file_path() is None


def test_remedy_for_bare_file_name_is_not_in_the_root_directory() -> None:
    with pytest.raises(ConfigError, match=r"sqlite:///var/lib/app/log\.db"):
        StorageURL.parse("sqlite://log.db").file_path()


def test_url_hides_password_by_default() -> None:
    url = StorageURL.parse("postgresql://me:s%40cret@host:5432/db?x=1")
    assert (url.user, url.password, url.host, url.port) == ("me", "s@cret", "host", 5432)
    assert "cret" not in f"{url} {url!r}"
    assert url.text(password=True) == "postgresql://me:s%40cret@host:5432/db?x=1"


@pytest.mark.parametrize(
    "second",
    [
        "postgresql://me:s%40cret@host/db",
        "PostgreSQL:/me:s@cret@host",
        "tee+lmdb:///b?second=postgresql://me:cret%40host/db",
    ],
)
def test_url_hides_password_of_url_in_option(second: str) -> None:
    text = f"tee+sqlite:///a?second={quote(second, safe='/:')}"
    url = StorageURL.parse(text)
    assert url.text(password=True) == text
    assert "cret" not in f"{url} {url!r} {StorageURL.redact(text)}"
    assert "tee+sqlite:///a?second=" in str(url)


@pytest.mark.parametrize(
    "text",
    [
        "",
        "LMDB",
        "a b",
        "/var/lib",
        "./raft",
        "lmdb:relative",
        "lmdb:///a?b",
        "lmdb:///a?x=1&x=2",
        *("sql://host:port/", "9p:///a", "x" * 9000),
        *("sqlite://#a", "sqlite://host#a"),  # The path would be relative.
    ],
)
def test_parse_refuses_malformed_url(text: str) -> None:
    with pytest.raises(ConfigError):
        StorageURL.parse(text)


@pytest.mark.parametrize(
    "text",
    [
        "PostgreSQL://u:s3cret@h/db",
        "postgresql:/u:s3cret@h/db",
        "postgres ql://u:s3cret@h/db",
        *(f"postgresql://u:{word}@h/db" for word in ("s3/cret", "12/cret", "s3#cret", "12#cret")),
        *(f"postgresql://u:{word}@h/db" for word in ("s3?cret", "12?cret=1", "s3[cret")),
        "postgresql://u:12?cret=1&cret=2@h/db",
        "postgresql://h:s3cret/db",
    ],
)
def test_parse_error_never_reveals_password(text: str) -> None:
    with pytest.raises(ConfigError, match="characters") as refused:
        StorageURL.parse(text)
    printed = "".join(traceback.format_exception(refused.value))
    assert "s3" not in printed
    assert "cret" not in printed


def test_file_path_error_suggests_three_slashes() -> None:
    with pytest.raises(ConfigError, match="lmdb:///var/lib"):
        StorageURL.parse("lmdb://var/lib").file_path()


def test_read_options_converts_types_and_applies_defaults() -> None:
    url = StorageURL.parse("x:///a?map_size=8GiB&mode=fast&flag=true&count=3")
    assert read_options(url, Options) == Options(Size(8 << 30), Mode.FAST, flag=True, count=3)
    assert read_options(StorageURL.parse("x"), Options) == Options()


@pytest.mark.parametrize(
    ("query", "message"),
    [
        ("map_sise=1", "did you mean map_size"),
        ("zzz=1", "known names: count, flag, map_size, mode"),
        ("map_size=lots", "not a size"),
        ("mode=never", "never"),
        ("sync=os", "every write is synced.*memory"),
        ("count=two", "int"),
    ],
)
def test_read_options_explains_invalid_option(query: str, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        read_options(StorageURL.parse(f"x:///a?{query}"), Options)


def test_read_options_reports_missing_required_option() -> None:
    with pytest.raises(ConfigError, match="needs the option 'must'"):
        read_options(StorageURL.parse("x"), RequiredOptions)


@pytest.mark.parametrize("path", ["./raft.db", "../raft.db", "~/raft.db"])
def test_file_path_refuses_a_path_that_was_meant_to_be_relative(path):
    with pytest.raises(ConfigError, match=r"looks like a relative path.*write only 'sqlite'"):
        StorageURL.parse(f"sqlite:///{path}").file_path()


def test_refusal_of_the_root_directory_explains_the_url():
    problem = f"/raft.db.lock: {os.strerror(errno.EACCES)}"
    assert "path in a URL is absolute" in str(unavailable(problem, "sqlite:///raft.db?a=/b"))
    assert "make it writable" in str(unavailable(problem, "sqlite:///var/raft.db"))


def test_from_path_refuses_relative_path() -> None:
    assert (
        StorageURL.from_path("lmdb", Path("/a"), {"mode": "fast"}).text() == "lmdb:///a?mode=fast"
    )
    with pytest.raises(ConfigError, match="absolute"):
        StorageURL.from_path("lmdb", Path("a"))
