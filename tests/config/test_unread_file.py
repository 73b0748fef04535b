"""A program that reads no file does not run without the protections that `./mosaik.toml` gives its node."""

from pathlib import Path

import pytest

from mosaik import ConsensusConfig, EncryptionKey, Network, SnapshotPolicy, blocking
from mosaik.config import Config
from mosaik.errors import ConfigError
from mosaik.machines import Counter
from mosaik.tickets import Hs256, Jwt
from tests.support.fakes import KEY

ENCRYPTED = 'storage.encryption_key_file = "encryption.key"'


@pytest.fixture(autouse=True)
def empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def write(settings):
    Path("mosaik.toml").write_text(f'network = {{ name = "app", data_dir = "data" }}\n{settings}')


@pytest.mark.parametrize("cls", [Network, blocking.Network], ids=["async", "blocking"])
@pytest.mark.parametrize("more", ["", "\nlogging.levle = 1"], ids=["valid", "with a typo"])
def test_node_is_refused_without_the_key_of_its_directory(cls, more, tmp_path):
    write(ENCRYPTED + more)
    for make in (cls, cls.from_config):
        with pytest.raises(ConfigError, match=r"mosaik\.toml sets \[storage\] encryption_key_file"):
            make(name="app", data_dir=tmp_path / "data")
    assert not Path("data").exists()


def test_node_with_a_key_or_another_directory_or_its_own_settings_is_accepted(monkeypatch):
    write(ENCRYPTED)
    Network("app")
    Network("app", data_dir="other")
    Network("app", data_dir="data", encryption_key=EncryptionKey.generate())
    Network("app", data_dir="data", config=Config())
    assert Network.from_config("mosaik.toml").config.storage.key_files() == ("encryption.key",)
    monkeypatch.setenv("MOSAIK_STORAGE__ENCRYPTION_KEY_FILE", "other.key")
    assert Network("app", data_dir="data").config.storage.key_files() == ("other.key",)


def passing(**parameters):
    return lambda stage: stage.with_consensus_config(ConsensusConfig(**parameters))


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("setting", "step"),
    [
        ('storage.url = "lmdb"', lambda it: it.with_log_storage("memory")),
        ('backup.url = "file:///backup"', lambda it: it.with_backup(None)),
        ('snapshots.url = "s3://b/p"', lambda it: it.with_snapshots(SnapshotPolicy(url="file"))),
        ('group.issuer_keys = ["a"]', lambda it: it.require_ticket(Jwt.with_key(Hs256.random()))),
        ("consensus.bootstrap_expect = 3", passing(bootstrap_expect=3)),
        ("consensus.auto_upgrade = false", passing(auto_upgrade=True)),
        ("consensus.safe_mode = true", passing(safe_mode=True)),
    ],
)
async def test_join_is_refused_unless_the_program_passes_the_setting(setting, step):
    write(setting)
    section, name = setting.split()[0].split(".")
    async with Network("app", data_dir="data") as network:
        stage = passing(max_voters=3)(network.groups().with_key(KEY).with_state_machine(Counter()))
        with pytest.raises(ConfigError, match=rf"sets \[{section}\] {name} .*from_config"):
            stage.join()
        await step(stage).join().close()


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings",
    ['storage.url = "sqlite"\nconsensus.bootstrap_expect = 1\ngroup.key_file = "k"', "not TOML"],
)
async def test_file_that_protects_nothing_is_no_obstacle(settings):
    write(settings)
    async with Network("app", data_dir="data") as network:
        stage = network.groups().with_key(KEY).with_state_machine(Counter())
        async with stage.join() as group:
            await group.when().online()
            assert (await group.execute(Counter.Increment(1))).result == 1
