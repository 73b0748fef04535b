"""``mosaik log rebind``: the remedy for a deliberately changed group parameter."""

import json
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from mosaik._system.paths import to_url_path
from mosaik.cli import main
from mosaik.encoding.codec import Codec
from mosaik.errors import StorageMismatch
from mosaik.groups import ConsensusConfig, GroupKey
from mosaik.machines import Counter, NoOp
from mosaik.primitives.entry import EntryKind, seal
from mosaik.protocol.identity.config import GroupConfig
from mosaik.storage import LogIdentity, list_backends, open_storage
from mosaik.storage.data_dir.manifest import Manifest
from mosaik.storage.data_dir.retired_keys import KeyFloor
from mosaik.tickets import Es256SigningKey
from mosaik.transport.identity import Identity
from tests.cli.log.stopped_node import SETTINGS, StoppedNode
from tests.storage.durability.restarts import KEY, add
from tests.storage.stores import require


def test_rebind_keeps_log_across_changed_parameter(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    durable = ("sqlite", "lmdb", "rocksdb")
    usable = [b.scheme for b in list_backends() if b.importable and b.scheme in durable]
    if not usable:
        pytest.skip("no durable backend is installed")
    key_file, settings = tmp_path / "group.key", tmp_path / "mosaik.toml"
    key = GroupKey.generate()
    key.write_file(key_file)
    identity = Identity.in_directory(tmp_path / "node")

    def of(heartbeat: float) -> LogIdentity:
        consensus = ConsensusConfig(heartbeat_interval=heartbeat)
        group = GroupConfig(key, consensus, Counter().signature())
        return LogIdentity(
            group=group.group_id,
            peer=identity.peer,
            key=key.fingerprint,
            components=group.components,
        )

    entry = seal(EntryKind.COMMAND, 1, 1, 0, b"x", 0)
    store = open_storage(usable[0], peer=identity.peer, data_dir=tmp_path / "node")
    store.log(of(0.5)).append([entry])
    with pytest.raises(StorageMismatch, match=r"heartbeat_interval was .*mosaik log rebind"):
        store.log(of(0.25))
    store.close()
    identity.close()

    settings.write_text(SETTINGS.format(storage=usable[0], key=key_file, heartbeat=0.25))
    assert main(["log", "rebind", "--config", str(settings)]) == 0
    assert "heartbeat_interval: " in capsys.readouterr().out
    assert main(["log", "rebind", "--config", str(settings)]) == 0
    assert "already" in capsys.readouterr().out

    identity = Identity.in_directory(tmp_path / "node")
    store = open_storage(usable[0], peer=identity.peer, data_dir=tmp_path / "node")
    assert store.log(of(0.25)).get(1) == entry
    store.close()
    identity.close()


def test_rebind_reports_newly_required_ticket(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    key, issuer = GroupKey.generate(), Es256SigningKey.random().verifying_key()
    key.write_file(tmp_path / "group.key")
    issuer.write_file(tmp_path / "issuer.pub")
    group = GroupConfig(key, ConsensusConfig(), Counter().signature())
    with closing(Identity.in_directory(tmp_path / "node")) as identity:
        before = LogIdentity(
            group=group.group_id,
            peer=identity.peer,
            key=key.fingerprint,
            components=group.components,
        )
        with closing(
            open_storage("sqlite", peer=identity.peer, data_dir=tmp_path / "node")
        ) as store:
            store.log(before).append([seal(EntryKind.BOOTSTRAPPED, 1, 1, 0, b"", 0)])
    settings = tmp_path / "mosaik.toml"
    text = SETTINGS.format(storage="sqlite", key="group.key", heartbeat=0.5)
    settings.write_text(text.replace("[consensus]", 'issuer_keys = ["issuer.pub"]\n[consensus]'))
    assert main(["log", "rebind", "--config", str(settings)]) == 0
    assert "ticket.0: not set -> " in capsys.readouterr().out


def test_data_dir_option_overrides_the_settings(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    KEY.write_file(tmp_path / "group.key")
    add(tmp_path / "other", "sqlite")
    settings = tmp_path / "mosaik.toml"
    settings.write_text(SETTINGS.format(storage="sqlite", key="group.key", heartbeat=0.5))
    options = ["--config", str(settings), "--data-dir", str(tmp_path / "other")]
    assert main(["log", "rebind", *options]) == 0
    assert "heartbeat_interval: " in capsys.readouterr().out


def test_rebind_refuses_configuration_without_data_directory(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    settings = tmp_path / "mosaik.toml"
    settings.write_text('[network]\nname = "test"\n')
    assert main(["log", "rebind", "--config", str(settings)]) == 1
    assert "pass --data-dir" in capsys.readouterr().err


def test_rebind_refuses_machine_that_cannot_decode_log(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    durable = ("sqlite", "lmdb", "rocksdb")
    usable = [b.scheme for b in list_backends() if b.importable and b.scheme in durable]
    if not usable:
        pytest.skip("no durable backend is installed")
    key_file, settings = tmp_path / "group.key", tmp_path / "mosaik.toml"
    key = GroupKey.generate()
    key.write_file(key_file)
    identity = Identity.in_directory(tmp_path / "node")
    group = GroupConfig(key, ConsensusConfig(), Counter().signature())
    log_identity = LogIdentity(
        group=group.group_id, peer=identity.peer, key=key.fingerprint, components=group.components
    )
    command = Codec[Any](Counter().command_type).encode(Counter.Increment(1))
    store = open_storage(usable[0], peer=identity.peer, data_dir=tmp_path / "node")
    store.log(log_identity).append([seal(EntryKind.COMMAND, 1, 1, 0, command, 0)])
    store.close()
    identity.close()

    text = SETTINGS.format(storage=usable[0], key=key_file, heartbeat=0.5)
    settings.write_text(text.replace("mosaik.machines:Counter", "mosaik.machines:NoOp"))
    assert main(["log", "rebind", "--config", str(settings)]) == 1
    assert "NoOp cannot decode the command in entry 1" in capsys.readouterr().err
    # An application that embeds the node has had no reason to configure its machine.
    settings.write_text(text.replace('machine = "mosaik.machines:Counter"', ""))
    assert main(["log", "rebind", "--config", str(settings)]) == 1
    assert "[group] machine" in capsys.readouterr().err
    settings.write_text(text)
    assert main(["log", "rebind", "--config", str(settings)]) == 0
    assert "already" in capsys.readouterr().out


def test_rebind_does_not_create_missing_store(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    require("sqlite")
    url = f"sqlite://{to_url_path(tmp_path)}/raft.db"
    node = StoppedNode(tmp_path, f"sqlite://{tmp_path}/rafd.db", at=url)
    assert node.rebind() == 1
    assert "there is no store" in capsys.readouterr().err
    assert not list(tmp_path.glob("rafd*"))
    assert node.rebind(url, "--json") == 0
    result = json.loads(capsys.readouterr().out)
    assert result["url"] == url
    assert result["old_group"] == node.log.group.hex() != result["group"]
    assert result["changed"]["heartbeat_interval"] == {"old": "0.5 s", "new": "0.25 s"}
    assert node.rebind(url, "--json") == 0
    assert json.loads(capsys.readouterr().out)["changed"] == {}


def test_rebind_does_not_create_missing_data_dir(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    require("sqlite")
    node = StoppedNode(tmp_path, f"sqlite://{tmp_path}/raft.db")
    node.settings.write_text(node.settings.read_text().replace('"node"', '"nod"'))
    assert node.rebind() == 1
    assert "there is no data directory" in capsys.readouterr().err
    assert not (tmp_path / "nod").exists()


def test_rebind_does_not_create_missing_node_key(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    require("sqlite")
    node = StoppedNode(tmp_path, f"sqlite://{tmp_path}/raft.db")
    (tmp_path / "other").mkdir()
    node.settings.write_text(node.settings.read_text().replace('"node"', '"other"'))
    assert node.rebind() == 1
    assert "there is no node key in" in capsys.readouterr().err
    assert not list((tmp_path / "other").iterdir())


@pytest.mark.slow
def test_rebind_moves_the_log_to_an_unrelated_key(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    new = GroupKey.generate()
    new.write_file(tmp_path / "new.key")
    times = "election_timeout = 0.03\nelection_timeout_jitter = 0.01\nbootstrap_delay = 0.01\n"
    text = SETTINGS.format(storage="sqlite", key="new.key", heartbeat=0.01) + times
    settings = tmp_path / "mosaik.toml"
    assert add(tmp_path / "node", "sqlite") == 1

    KEY.write_file(tmp_path / "old.key")
    settings.write_text(text + '[groups.other]\nkey_file = "old.key"\n')
    assert main(["log", "rebind", "--config", str(settings)]) == 1
    assert "belongs to another configured group" in capsys.readouterr().err

    settings.write_text(text)
    assert main(["log", "rebind", "--config", str(settings)]) == 0
    assert f"key: {KEY.lineage.short} -> {new.lineage.short}\n" in capsys.readouterr().out
    assert add(tmp_path / "node", "sqlite", key=new) == 2
    assert [each.key for each in Manifest(tmp_path / "node").entries()] == [new.lineage.hex()]


@pytest.mark.parametrize("has_same_key", [True, False])
def test_rebind_keeps_retired_keys_retired_unless_the_key_is_unrelated(
    has_same_key: bool, tmp_path: Path
) -> None:
    data_dir, key = tmp_path / "node", GroupKey.generate()
    old = GroupConfig(key, ConsensusConfig(), Counter().signature())
    with closing(Identity.in_directory(data_dir)) as node:
        identity = LogIdentity(
            group=old.group_id, peer=node.peer, key=key.lineage, components=old.components
        )
        with closing(open_storage("sqlite", peer=node.peer, data_dir=data_dir)) as store:
            store.log(identity).append([seal(EntryKind.BOOTSTRAPPED, 1, 1, 0, b"", 0)])
    KeyFloor(data_dir, old.group_id).raise_to(1)
    new_key = key.successor() if has_same_key else GroupKey.generate()
    new_key.write_file(tmp_path / "group.key")
    machine = NoOp() if has_same_key else Counter()
    settings = tmp_path / "mosaik.toml"
    text = SETTINGS.format(storage="sqlite", key="group.key", heartbeat=0.5)
    settings.write_text(text.replace("Counter", type(machine).__name__))
    assert main(["log", "rebind", "--config", str(settings)]) == 0
    new = GroupConfig(new_key, ConsensusConfig(heartbeat_interval=0.5), machine.signature())
    assert new.family != old.family
    assert KeyFloor(data_dir, new.group_id).read() == (1 if has_same_key else 0)
