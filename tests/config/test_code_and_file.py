"""A setting that the program passes wins over the configured one, and any other keeps that value."""

import copy
import pickle
from dataclasses import asdict, replace

import pytest

from mosaik import ConsensusConfig, Network, SnapshotPolicy, blocking
from mosaik.collections import Dict
from mosaik.config import Config
from mosaik.errors import ConfigError
from mosaik.groups import Normal, Observer, Reluctant
from mosaik.machines import Counter
from tests.support.fakes import KEY
from tests.support.probes import replica_of

CONFIGURED = Config.load(
    environ={},
    arguments={
        "consensus.auto_upgrade": False,
        "consensus.leadership": "reluctant",
        "consensus.election_timeout": 7,
        "consensus.dead_voter_timeout": 30,
        "snapshots.keep": 5,
        "snapshots.entries": 10,
        "snapshots.url": "memory",
    },
)
QUICK = ConsensusConfig(bootstrap_delay=0)
EXPLICIT = ConsensusConfig(auto_upgrade=True)


@pytest.fixture
async def network():
    async with Network("app", config=CONFIGURED) as network:
        yield network


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("config", "auto_upgrade"),
    [
        (QUICK, False),
        (ConsensusConfig.default(), False),
        (ConsensusConfig.builder().with_max_voters(3).build(), False),
        (QUICK.deprioritize_leadership(), False),
        (QUICK.with_changes({"max_voters": 3}), False),
        (replace(QUICK, max_voters=3), False),
        (copy.replace(QUICK, max_voters=3), False),
        (copy.deepcopy(QUICK), False),
        (EXPLICIT, True),
        (ConsensusConfig.builder().with_auto_upgrade(True).build(), True),
        (ConsensusConfig.from_mapping({"auto_upgrade": True}), True),
        (replace(QUICK, auto_upgrade=True), True),
        (replace(EXPLICIT, max_voters=3), True),
        (pickle.loads(pickle.dumps(EXPLICIT)), True),
    ],
)
async def test_only_a_passed_parameter_wins_over_the_file(network, config, auto_upgrade):
    stage = network.groups().with_key(KEY).with_consensus_config(ConsensusConfig(safe_mode=True))
    async with stage.with_state_machine(Counter()).with_consensus_config(config).join() as group:
        found = group.config.consensus
    assert (found.auto_upgrade, found.leadership) == (auto_upgrade, Reluctant())
    assert not found.safe_mode
    assert found.components == config.components


def test_record_of_the_passed_parameters_is_no_parameter():
    assert ConsensusConfig() == EXPLICIT == ConsensusConfig(**asdict(EXPLICIT))
    assert repr(ConsensusConfig()) == repr(EXPLICIT)


async def test_parameter_that_contradicts_the_file_is_refused(network):
    with pytest.raises(ConfigError, match=r"\[consensus\] settings: dead_voter_timeout \(30"):
        network.groups().with_key(KEY).with_consensus_config(ConsensusConfig(election_timeout=40))


def test_blocking_builder_keeps_the_configured_values():
    with blocking.Network("app", config=CONFIGURED) as network:
        stage = network.groups().with_key(KEY)
        with stage.with_consensus_config(QUICK.with_leadership(Normal())).join() as group:
            assert (group.settings.auto_upgrade, group.settings.leadership) == (False, Normal())


@pytest.mark.parametrize(
    ("options", "election_timeout"), [({}, 7), ({"consensus": QUICK}, 2)], ids=["file", "both"]
)
async def test_collection_keeps_the_configured_values(network, options, election_timeout):
    for role, leadership in (Dict.writer, Reluctant()), (Dict.reader, Observer()):
        async with role(network, "users", str, int, key=KEY, **options) as collection:
            found = collection.group.config.consensus
        assert (found.auto_upgrade, found.leadership) == (False, leadership)
        assert found.election_timeout == election_timeout


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("policy", "changes"),
    [
        (SnapshotPolicy(entries=20), {"entries": 20}),
        (SnapshotPolicy(keep=2, url=None), {"keep": 2}),
        (replace(SnapshotPolicy(keep=2), entries=50_000), {"keep": 2, "entries": 50_000}),
        (None, {"enabled": False}),
    ],
)
async def test_only_a_passed_snapshot_setting_wins_over_the_file(network, policy, changes):
    async with network.groups().with_key(KEY).with_snapshots(policy).join() as group:
        expected = SnapshotPolicy(**CONFIGURED.snapshots.settings() | changes)
        assert replica_of(group).policy == expected
