"""A credential that a file or a variable names is never replaced by an inherited group key."""

import os
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from mosaik import Client, ConfigError, Credential, GroupKey, Network, Operator, blocking
from mosaik.cli.config import load_config
from mosaik.client.parent_node import describe_node
from mosaik.client.settings import read_settings
from mosaik.config import Config
from mosaik.machines import Counter
from mosaik.web import Member
from tests.support.fakes import KEY

VARIABLE = "MOSAIK_GROUP__KEY_FILE"
CLIENT = 'network = { name = "app", bootstrap = ["127.0.0.1:1"] }\ngroup.key_file = "web.key"\n'
NODE = 'network = { name = "app", listen = "127.0.0.1:1" }\ngroup.key_file = "group.key"\n'


@pytest.fixture(autouse=True)
def files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("mosaik.web.member._is_under_pytest", lambda: False)  # as in a server
    KEY.write_file("group.key")
    KEY.issue("web", role="read").write_file("web.key")
    Path("client.toml").write_text(CLIENT)
    Path("node.toml").write_text(NODE)


def start_parent(monkeypatch: pytest.MonkeyPatch, key_file: str | None = None) -> None:
    arguments = {"network.listen": "127.0.0.1:1", "group.key_file": key_file}
    for name, value in describe_node(os.path.abspath("node.toml"), arguments).items():
        monkeypatch.setenv(name, value)


@pytest.fixture(params=["variable", "unreadable key", "parent", "both"])
def inherited(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Hand down the group key in each way that there is."""
    if request.param != "parent":
        monkeypatch.setenv(VARIABLE, "absent" if request.param == "unreadable key" else "group.key")
    if request.param in ("parent", "both"):
        start_parent(monkeypatch, "group.key")


async def key_of_client(path: str | None) -> object:
    return Client.from_config(path)._credentials.key


async def key_of_blocking_client(path: str | None) -> object:
    client: Any = blocking.Client.from_config(path)
    (wrapped,) = client._wrapped.values()
    return wrapped._credentials.key


async def key_of_operator(path: str | None) -> object:
    return Operator.from_config(path)._credentials.key


async def key_of_member(path: str | None) -> object:
    member = Member(Counter, path)
    async with member.lifespan():
        assert isinstance(member.group, Client)
        return member.group._credentials.key


async def key_of_command_line(path: str | None) -> object:
    return read_settings(load_config(path, {}))["key"]


Reader = Callable[[str | None], Awaitable[object]]
each_reader = pytest.mark.parametrize(
    "key_of",
    [key_of_client, key_of_blocking_client, key_of_operator, key_of_member, key_of_command_line],
)


@each_reader
@pytest.mark.usefixtures("inherited")
async def test_named_credential_is_used_instead_of_an_inherited_key(
    key_of: Reader, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert isinstance(await key_of("client.toml"), Credential)
    monkeypatch.setenv("MOSAIK_CONFIG", "client.toml")
    assert isinstance(await key_of(None), Credential)
    monkeypatch.setenv("MOSAIK_CONFIG", "node.toml")
    monkeypatch.setenv(VARIABLE, "web.key")
    assert isinstance(await key_of(None), Credential)


@pytest.mark.slow_variants
@each_reader
@pytest.mark.usefixtures("inherited")
async def test_missing_credential_is_not_replaced_by_an_inherited_key(key_of: Reader) -> None:
    os.remove("web.key")
    with pytest.raises(ConfigError, match=r"web\.key.* cannot be read"):
        await key_of("client.toml")
    with pytest.raises(ConfigError, match=r"clinet\.toml cannot be read"):
        await key_of("clinet.toml")


async def test_missing_credential_in_a_copy_of_the_nodes_file_or_a_variable_is_an_error(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv(VARIABLE, "group.key")
    start_parent(monkeypatch, "group.key")
    Path("copy.toml").write_text(NODE.replace('group.key"', 'absent.key"'))
    with pytest.raises(ConfigError, match=r"absent\.key cannot be read"):
        await key_of_member("copy.toml")
    monkeypatch.setenv(VARIABLE, "absent.key")
    with pytest.raises(ConfigError, match=r"absent\.key cannot be read"):
        await key_of_member(None)


@pytest.mark.parametrize("place", ["MOSAIK_CONFIG", VARIABLE, "node.toml", "mosaik.toml"])
async def test_credential_that_was_named_before_the_node_started_comes_before_its_option(
    place: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    if place.endswith(".toml"):
        Path(place).write_text(CLIENT)
    else:
        monkeypatch.setenv(place, "web.key" if place == VARIABLE else "client.toml")
    start_parent(monkeypatch, "group.key")
    assert isinstance(await key_of_member(None), Credential)


@pytest.mark.parametrize("path", [None, "node.toml"])
async def test_file_with_the_relative_name_of_the_nodes_file_keeps_its_credential(
    path: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MOSAIK_CONFIG", "node.toml")
    start_parent(monkeypatch, os.path.abspath("group.key"))
    os.mkdir("web")
    monkeypatch.chdir("web")
    assert await key_of_member(None) == KEY
    Path("node.toml").write_text(CLIENT.replace("web.key", "../web.key"))
    assert isinstance(await key_of_member(path), Credential)


async def test_worker_that_names_no_credential_has_the_nodes_settings(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    GroupKey.generate().write_file("development.key")
    Path("development.toml").write_text(NODE.replace('group.key"', 'development.key"'))
    Path("node.toml").write_text(NODE.replace('group.key"', 'absent.key"'))
    start_parent(monkeypatch, "group.key")
    for path in (None, "node.toml", "development.toml"):
        assert await key_of_member(path) == KEY


def test_variable_replaces_the_missing_key_of_a_nodes_file() -> None:
    os.rename("group.key", "mounted.key")
    assert (
        Config.load("node.toml", environ={VARIABLE: "mounted.key"}).group.key_file == "mounted.key"
    )


def test_two_credentials_are_refused_unless_an_argument_chooses() -> None:
    KEY.issue("ops", role="operator").write_file("ops.key")
    environ = {VARIABLE: "ops.key"}
    with pytest.raises(ConfigError, match=r"names the credential web\.key; unset the variable"):
        Config.load("client.toml", environ=environ)
    chosen = Config.load("client.toml", environ=environ, arguments={"group.key_file": "ops.key"})
    assert chosen.group.key_file == "ops.key"
    assert Config.load("client.toml", environ={VARIABLE: "./web.key"}).group.key_file == "./web.key"


def test_file_with_a_credential_inherits_the_key_of_no_group() -> None:
    Path("jobs.toml").write_text('groups.jobs.key_file = "web.key"')
    names = ("GROUP", "GROUPS__JOBS", "GROUPS__MORE")
    environ = {f"MOSAIK_{name}__KEY_FILE": "group.key" for name in names}
    config = Config.load("jobs.toml", environ=environ | {"MOSAIK_GROUPS__MORE__MACHINE": "a:B"})
    assert config.group_names == ["jobs"]
    assert config.groups["jobs"].key_file == "web.key"


@pytest.mark.real_time
async def test_node_with_a_credential_does_not_join_with_an_inherited_key(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv(VARIABLE, "group.key")
    async with Network.from_config("client.toml", bootstrap=[]) as network:
        with pytest.raises(ConfigError, match="credential"):
            network.join(machine=Counter())
