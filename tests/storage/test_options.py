"""The options of a URL reach a store's constructor in the types that it declares."""

import os
from datetime import timedelta
from pathlib import Path
from ssl import SSLContext
from typing import Any, Literal

import msgspec
import pytest

from mosaik.errors import ConfigError
from mosaik.storage import Seconds, StorageURL, registry
from mosaik.storage.adapter.plugin import ClassPlugin
from mosaik.storage.options import keywords_of, options_struct, parameters_of, read_options
from tests.storage.adapter.stores import DictStore


def convert(annotation: object, text: str) -> object:
    class Store:
        def __init__(self, value: Any = ["default"]) -> None: ...  # noqa: B006

    Store.__init__.__annotations__.update({"value": annotation, "return": "NotImported"})
    struct = options_struct(parameters_of(Store), msgspec.Struct)
    return keywords_of(read_options(StorageURL(scheme="x", query={"value": text}), struct))["value"]


@pytest.mark.parametrize(
    ("annotation", "text", "expected"),
    [
        (Path | None, "ca.pem", Path("ca.pem")),
        (str | Path, "ca.pem", "ca.pem"),
        (os.PathLike[str], "ca.pem", Path("ca.pem")),
        (bool | Path, "false", False),
        (bool | Path, "ca.pem", Path("ca.pem")),
        (list[int] | None, "1, 2", [1, 2]),
        (tuple[Path, ...], "a,b", (Path("a"), Path("b"))),
        (timedelta, "2min", timedelta(minutes=2)),
        ("Size | None", "1KiB", 1024),
    ],
)
def test_option_gets_its_declared_type(annotation: object, text: str, expected: object) -> None:
    assert convert(annotation, text) == expected


@pytest.mark.parametrize(
    "annotation", [SSLContext | None, dict[str, int], int, Seconds, Literal["a"], list[Seconds]]
)
def test_unconvertible_option_is_refused_by_name_without_its_value(annotation: object) -> None:
    with pytest.raises(ConfigError, match="the option 'value'") as raised:
        convert(annotation, "hunter2,hunter3")
    assert "hunter" not in str(raised.value)
    assert raised.value.__context__ is None


@pytest.mark.parametrize("server", ["mongodb://u:p%40@a:1,b:2/app", "mongodb+srv://u:p@a/app"])
def test_connection_string_reaches_the_constructor(
    server: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls: list[object] = []

    class Store(DictStore):
        def __init__(self, url: str, *, poolSize: int = 1, **options: str) -> None:
            calls.append((url, poolSize, options))

    monkeypatch.setattr(registry, "load_plugin", {"mongodb": ClassPlugin("mongodb", Store)}.get)
    registry.probe_storage(
        f"{server}?replicaSet=rs&poolsize=3&a.b=1", peer=bytes(32), data_dir=None
    )
    assert calls == [(server, 3, {"replicaSet": "rs", "a.b": "1"})]
