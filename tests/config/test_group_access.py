"""`allow_group_access`: volumes and secrets as Kubernetes mounts them with `fsGroup`."""

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from mosaik import GroupKey, Network
from mosaik.cli import main
from mosaik.config import Config
from mosaik.errors import ConfigError
from mosaik.primitives.peer import SecretKey
from mosaik.tickets import EdDsaSigningKey, load_signing_key, load_verifying_key
from mosaik.transport.identity import read_key_file, write_key_file

VARIABLE = "MOSAIK_NETWORK__ALLOW_GROUP_ACCESS"
Write = Callable[[Path], None]
Read = Callable[..., object]

secret_kinds = pytest.mark.parametrize(
    ("write", "read"),
    [
        (GroupKey.generate().write_file, GroupKey.from_file),
        (EdDsaSigningKey.random().write_file, EdDsaSigningKey.from_file),
        (EdDsaSigningKey.random().write_file, load_signing_key),
        (lambda path: write_key_file(path, SecretKey.generate()), read_key_file),  # pyright: ignore[reportUnknownLambdaType, reportUnknownArgumentType]
    ],
    ids=["group", "ticket", "any ticket", "node"],
)


@pytest.fixture(autouse=True)
def no_settings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv(VARIABLE, raising=False)
    monkeypatch.chdir(tmp_path)


def mounted(directory: Path, write: Write, mode: int) -> Path:
    """A secret behind two symbolic links, as the kubelet lays it out."""
    version = directory / "..2026_01_01"
    version.mkdir()
    write(version / "key")
    (version / "key").chmod(mode)
    (directory / "..data").symlink_to(version.name)
    (directory / "key").symlink_to("..data/key")
    return directory / "key"


def remount(volume: Path) -> None:
    for path in [volume, *volume.rglob("*")]:
        path.chmod(path.stat().st_mode | (0o2770 if path.is_dir() else 0o660))


@secret_kinds
def test_mounted_secret_is_read_only_with_the_setting(
    write: Write, read: Read, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = mounted(tmp_path, write, 0o440)
    user = os.geteuid() + 1
    monkeypatch.setattr(os, "geteuid", lambda: user)
    with pytest.raises((ConfigError), match=f"allow_group_access.*{VARIABLE}"):
        read(path)
    read(path, allow_group_access=True)
    monkeypatch.setenv(VARIABLE, "true")
    read(path)
    with pytest.raises((ConfigError), match="belongs to user"):
        read(path, allow_group_access=False)


@secret_kinds
@pytest.mark.parametrize("mode", [0o644, 0o662])
def test_world_accessible_secret_is_refused_with_the_setting(
    write: Write, read: Read, mode: int, tmp_path: Path
) -> None:
    with pytest.raises((ConfigError), match="defaultMode 0440"):
        read(mounted(tmp_path, write, mode), allow_group_access=True)


def test_other_users_secret_needs_a_group_of_this_process(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = mounted(tmp_path, GroupKey.generate().write_file, 0o440)
    status = path.stat()
    groups: list[int] = []
    monkeypatch.setattr(os, "geteuid", lambda: status.st_uid + 1)
    monkeypatch.setattr(os, "getegid", lambda: status.st_gid + 1)
    monkeypatch.setattr(os, "getgroups", lambda: groups)
    with pytest.raises(ConfigError, match="only if a group of this process"):
        GroupKey.from_file(path, allow_group_access=True)
    groups.append(status.st_gid)  # fsGroup is a supplementary group
    GroupKey.from_file(path, allow_group_access=True)


def test_public_key_may_be_group_writable_but_not_world_writable(tmp_path: Path) -> None:
    path = mounted(tmp_path, EdDsaSigningKey.random().verifying_key().write_file, 0o664)
    with pytest.raises(ConfigError, match="allow_group_access"):
        load_verifying_key(path)
    load_verifying_key(path, allow_group_access=True)
    path.chmod(0o666)
    with pytest.raises(ConfigError, match="chmod go-w"):
        load_verifying_key(path, allow_group_access=True)


def test_variable_that_is_no_boolean_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = mounted(tmp_path, GroupKey.generate().write_file, 0o600)
    monkeypatch.setenv(VARIABLE, "perhaps")
    with pytest.raises(ConfigError, match="true or false"):
        GroupKey.from_file(path)


async def test_node_restarts_on_remounted_volume_with_argument_or_file(tmp_path: Path) -> None:
    EdDsaSigningKey.random().verifying_key().write_file(tmp_path / "issuer.pub")
    async with Network("test", data_dir="node") as network:
        peer = network.peer
    remount(tmp_path)
    with pytest.raises(ConfigError, match="allow_group_access"):
        await Network("test", data_dir="node").start()
    config = Config.load(arguments={"group.issuer_keys": "issuer.pub"})
    async with Network("test", data_dir="node", config=config, allow_group_access=True) as network:
        assert network.peer == peer
    (tmp_path / "node.toml").write_text('[network]\nname = "test"\nallow_group_access = true\n')
    async with Network(identity="node/key", config=Config.load("node.toml")) as network:
        assert network.peer == peer


def test_commands_take_the_setting_from_option_or_file(tmp_path: Path) -> None:
    path = mounted(tmp_path, EdDsaSigningKey.random().write_file, 0o440)
    peer = SecretKey.generate().peer.hex()
    commands = [["key", "show", str(path)], ["ticket", "issue", "--key", str(path), "--peer", peer]]
    assert [main(command) for command in commands] == [1, 1]
    assert [main([*command, "--allow-group-access"]) for command in commands] == [0, 0]
    (tmp_path / "mosaik.toml").write_text("[network]\nallow_group_access = true\n")
    assert [main(command) for command in commands] == [0, 0]
