"""The settings of a node become its configuration file."""

import tomllib
from pathlib import Path

from mosaik.testing.processes.node import _to_toml


def test_nested_settings_and_paths_are_written_as_toml() -> None:
    clients = {"app.example": {"role": "write", "prefixes": ["/a/"]}}
    text = _to_toml({"etcd": {"clients": clients, "key_file": Path("key.pem")}})
    assert tomllib.loads(text) == {"etcd": {"clients": clients, "key_file": "key.pem"}}
