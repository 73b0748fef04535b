"""What `mosaik node` hands to its command."""

from pathlib import Path

import pytest

from mosaik import GroupKey
from mosaik._system.locked_files import LockedFiles
from mosaik.client.parent_node import describe_node, load_client_config, parent_witness_files
from mosaik.client.settings import read_settings
from mosaik.primitives.peer import SecretKey
from mosaik.tickets import JwtTicketBuilder
from tests.tickets.forge import ES

CONFIG = """
network = { name = "test", advertise = ["public:1"], bootstrap = ["other:2"] }
group = { key_file = "group.key", ticket_file = "member.ticket" }
clients = { ticket_file = "client.ticket" }
"""


def test_command_gets_the_local_address_and_its_ticket_but_no_password(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "mosaik.toml"
    path.write_text(CONFIG)
    ticket = JwtTicketBuilder(ES).expires_in(3600).build(SecretKey.generate().peer)
    (tmp_path / "client.ticket").write_bytes(ticket.data)
    GroupKey.generate().write_file(tmp_path / "group.key")
    arguments = {"network.listen": "0.0.0.0:3", "storage.url": "postgresql://app:hunter2@db/app"}
    for name, value in describe_node(str(path), arguments).items():
        assert "hunter2" not in value
        monkeypatch.setenv(name, value)
    settings = read_settings(load_client_config(None))
    assert settings["bootstrap"] == ("127.0.0.1:3", "other:2")
    assert settings["tickets"]() == [ticket]
    assert read_settings(load_client_config(path))["bootstrap"] == ("public:1", "other:2")


def test_file_that_the_command_names_in_its_environment_replaces_the_nodes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "node.toml").write_text(CONFIG)
    (tmp_path / "client.toml").write_text(CONFIG.replace("group.key", "reader.key"))
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("MOSAIK_CONFIG", "inherited.toml")
    variables = describe_node(str(tmp_path / "node.toml"), {"network.listen": "0.0.0.0:3"})
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    for file in ("inherited.toml", "node.toml"):
        monkeypatch.setenv("MOSAIK_CONFIG", file)
        assert list(load_client_config(None).network.advertise) == ["127.0.0.1:3"]
    monkeypatch.setenv("MOSAIK_CONFIG", "client.toml")
    assert load_client_config(None).group.key_file == "reader.key"


def test_command_finds_the_witness_files_only_under_a_node(monkeypatch: pytest.MonkeyPatch) -> None:
    assert parent_witness_files() is None
    files = LockedFiles("/somewhere", 1000)
    ((name, value),) = describe_node(None, {"network.listen": "0.0.0.0:3"}, files).items()
    monkeypatch.setenv(name, value)
    assert parent_witness_files() == files
    monkeypatch.setenv(name, "{")
    assert parent_witness_files() is None
