"""A variable that is `MOSAIK_` and a setting's name without its section is never silently ignored."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from mosaik import Client, ConsensusConfig, EncryptionKey, Network, SnapshotPolicy, blocking
from mosaik.cli import main
from mosaik.config import _SECTIONS, _TYPES, Config, without_settings
from mosaik.errors import ConfigError
from mosaik.machines import Counter
from mosaik.tickets import Hs256, Jwt
from tests.support.fakes import KEY


@pytest.fixture(autouse=True)
def configured(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    KEY.write_file("group.key")
    Path("mosaik.toml").write_text(
        '[network]\nname = "app"\nbootstrap = ["127.0.0.1:1"]\n[group]\nkey_file = "group.key"'
    )


def test_each_setting_is_refused_with_its_right_variable_and_without_its_value() -> None:
    for section, name in _TYPES:
        variable, right = f"MOSAIK_{name}".upper(), f"MOSAIK_{section}__{name}".upper()
        right = right.replace("GROUPS", "GROUP")
        with pytest.raises(ConfigError, match=rf"^{variable} .*\b{right}\b") as refusal:
            Config.load(environ={variable: "hunter2"})
        assert "hunter2" not in str(refusal.value)
        assert without_settings({variable: "hunter2"}) == {}


@pytest.mark.parametrize("section", _SECTIONS)
def test_variable_that_is_named_like_a_section_is_refused(section: str) -> None:
    variable = f"MOSAIK_{section}".upper()
    with pytest.raises(ConfigError, match=rf"^{variable} .* to {variable}__[A-Z]") as refusal:
        Config.load(environ={variable: "hunter2"})
    assert "hunter2" not in str(refusal.value)
    assert without_settings({variable: "hunter2"}) == {}


def test_variable_of_a_section_is_accepted_only_with_the_main_setting_of_that_section() -> None:
    environ = {"MOSAIK_STORAGE": "lmdb", "MOSAIK_NETWORK": "app"}
    config = Config.load("mosaik.toml", environ=environ, arguments={"storage.url": "sqlite"})
    assert config.storage.url == "sqlite"
    with pytest.raises(ConfigError, match="MOSAIK_STORAGE__URL"):
        Config.load("mosaik.toml", environ=environ, arguments={"backup.url": "file:///backup"})


async def test_step_for_one_setting_excuses_no_variable_of_another(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with Network("app") as network:
        stage = network.groups().with_key(KEY).with_state_machine(Counter())
        stage = stage.with_consensus_config(ConsensusConfig(max_voters=3))
        stage = stage.with_snapshots(SnapshotPolicy(entries=3)).with_log_storage("memory")
        for name in ("BACKUP", "SNAPSHOTS", "CONSENSUS", "AUTO_UPGRADE", "KEEP"):
            with monkeypatch.context() as patch:
                patch.setenv(f"MOSAIK_{name}", "3")
                with pytest.raises(ConfigError, match=f"^MOSAIK_{name} "):
                    stage.join()


def test_variable_is_accepted_if_its_setting_is_passed_or_has_that_value() -> None:
    environ = {"MOSAIK_DATA_DIR": "data", "MOSAIK_NAME": "app", "MOSAIK_KEY_FILE": "./group.key"}
    config = Config.load("mosaik.toml", environ=environ, arguments={"network.data_dir": "data/1"})
    assert config.network.data_dir == "data/1"


@pytest.mark.parametrize("cls", [Network, blocking.Network], ids=["async", "blocking"])
@pytest.mark.parametrize(
    ("variable", "passed"),
    [
        ("MOSAIK_ENCRYPTION_KEY_FILE", {"encryption_key": EncryptionKey.generate()}),
        ("MOSAIK_ENCRYPTION_KEY", {"encryption_key": EncryptionKey.generate()}),
        ("MOSAIK_DATA_DIR", {"data_dir": "data"}),
        ("MOSAIK_MONITORING", {"monitoring": "127.0.0.1:0"}),
        ("MOSAIK_ETCD", {"etcd": "127.0.0.1:0"}),
    ],
)
def test_node_refuses_its_variable_unless_it_gets_the_argument(
    monkeypatch: pytest.MonkeyPatch, cls: Any, variable: str, passed: dict[str, Any]
) -> None:
    monkeypatch.setenv(variable, "data")
    for make, first in ((cls, "app"), (cls.from_config, "mosaik.toml")):
        with pytest.raises(ConfigError, match=f"^{variable} "):
            make(first)
        assert make(first, **passed).name == "app"
    assert cls("app", config=Config()).name == "app"


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("variable", "step"),
    [
        ("MOSAIK_STORAGE", lambda it: it.with_log_storage("memory")),
        ("MOSAIK_BACKUP", lambda it: it.with_backup(None)),
        ("MOSAIK_SNAPSHOTS", lambda it: it.with_snapshots(SnapshotPolicy(url="memory"))),
        ("MOSAIK_URL", lambda it: it.with_log_storage("memory")),
        ("MOSAIK_MAX_VOTERS", lambda it: it.with_consensus_config(ConsensusConfig(max_voters=5))),
        (
            "MOSAIK_BOOTSTRAP_EXPECT",
            lambda it: it.with_consensus_config(ConsensusConfig(bootstrap_expect=3)),
        ),
        ("MOSAIK_KEEP", lambda it: it.with_snapshots(SnapshotPolicy(keep=3))),
        ("MOSAIK_RETENTION", lambda it: it.with_backup(None, retention=3)),
        ("MOSAIK_ROW_MEMORY", lambda it: it.with_row_storage("memory")),
        ("MOSAIK_ROW_CACHE", lambda it: it.with_row_storage("memory")),
        ("MOSAIK_ISSUER_KEYS", lambda it: it.require_ticket(Jwt.with_key(Hs256.random()))),
    ],
)
async def test_join_refuses_the_variable_of_a_group_unless_a_step_sets_it(
    monkeypatch: pytest.MonkeyPatch, variable: str, step: Callable[[Any], Any]
) -> None:
    monkeypatch.setenv(variable, "3")
    async with Network("app") as network:
        stage = network.groups().with_key(KEY).with_state_machine(Counter())
        with pytest.raises(ConfigError, match=f"^{variable} "):
            stage.join()
        await step(stage).join().close()


async def test_key_file_is_refused_only_where_the_configured_key_is_used(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("MOSAIK_KEY_FILE", "other.key")
    with pytest.raises(ConfigError, match="MOSAIK_GROUP__KEY_FILE"):
        Client.from_config("mosaik.toml")
    async with Network.from_config("mosaik.toml", bootstrap=[]) as network:
        with pytest.raises(ConfigError, match="MOSAIK_GROUP__KEY_FILE"):
            network.join()
        await network.groups().with_key(KEY).join().close()


async def test_client_accepts_a_variable_that_was_passed_to_its_node(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("MOSAIK_DATA_DIR", "data")
    await Client.from_config("mosaik.toml").close()


@pytest.mark.parametrize(
    ("variable", "command"),
    [
        ("MOSAIK_ENCRYPTION_KEY_FILE", "node"),
        ("MOSAIK_ENCRYPTION_KEY_FILE", "node -- true"),
        ("MOSAIK_ENCRYPTION_KEY_FILE", "log restore app.backup sqlite --data-dir=data"),
        ("MOSAIK_ENCRYPTION_KEY", "node"),
        ("MOSAIK_DATA_DIR", "log inspect sqlite"),
        ("MOSAIK_KEY_FILE", "status"),
        ("MOSAIK_BACKUP", "node"),
        ("MOSAIK_STORAGE", "log inspect --data-dir=data"),
        ("MOSAIK_NETWORK", "status"),
        ("MOSAIK_GROUP", "status"),
    ],
)
def test_command_refuses_a_variable_whose_setting_it_uses(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], variable: str, command: str
) -> None:
    monkeypatch.setenv(variable, "other")
    assert main(command.split()) == 1
    assert f"{variable} is not a setting" in capsys.readouterr().err
