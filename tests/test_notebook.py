"""A cell that defines a machine, starts a node and joins a group can be run again."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

import pytest

from mosaik import ConfigError, ConsensusConfig, GroupKey, Machine, Network, command
from mosaik.errors import CodecError, GroupTerminated, NetworkError

KEY = GroupKey(b"k" * 32)


def define(factor: int) -> Any:
    class Tally(Machine, name="tally"):
        calls: int = 0

        @command
        def add(self) -> int:
            self.calls += 1
            return self.calls * factor

    return Tally


async def define_and_add(network: Network, factor: int) -> tuple[Any, int]:
    tally = define(factor)
    alone = ConsensusConfig(bootstrap_delay=0.01, bootstrap_expect=1)
    stage = network.groups().with_key(KEY).with_consensus_config(alone)
    group = stage.with_state_machine(tally()).with_log_storage("sqlite").join()
    await group.when().online()
    return group, (await group.execute(tally.add())).result


async def test_redefined_machine_replaces_the_running_one_only_at_a_prompt(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with Network("cell", data_dir=tmp_path) as network:
        old, _ = await define_and_add(network, 1)
        with pytest.raises(ConfigError, match="another class"):
            await define_and_add(network, 10)
        monkeypatch.setattr(sys, "ps1", ">>> ", raising=False)
        _new, result = await define_and_add(network, 10)
        assert result == 20
        with pytest.raises(GroupTerminated):
            await old.snapshot()


async def test_node_takes_over_a_data_directory_only_at_a_prompt_and_in_its_network(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with Network("cell", data_dir=tmp_path) as old, Network("cell") as bystander:
        _group = await define_and_add(old, 1)
        with pytest.raises(ConfigError, match="close its other Network"):
            await Network("cell", data_dir=tmp_path).start()
        monkeypatch.setattr(sys, "ps1", ">>> ", raising=False)
        with pytest.raises(ConfigError, match="in use"):
            await Network("other", data_dir=tmp_path).start()
        async with Network("cell") as _, Network("cell", data_dir=tmp_path) as new:
            _new, result = await define_and_add(new, 1)
            assert result == 2
        with pytest.raises(NetworkError, match="is closed"):
            old.groups()
        assert bystander.addresses


async def test_call_of_a_redefined_machine_says_to_join_again(tmp_path: Path) -> None:
    async with Network("cell", data_dir=tmp_path) as network:
        group, _ = await define_and_add(network, 1)
        with pytest.raises(CodecError, match="was redefined; join"):
            await group.execute(define(1).add())
        await group.close()


async def test_restart_for_a_redefined_machine_warns_that_it_discards_a_log_in_memory(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(sys, "ps1", ">>> ", raising=False)
    async with Network("cell") as network:
        _groups = [
            network.groups().with_key(KEY).with_state_machine(define(1)()).join() for _ in range(2)
        ]
    assert "discards its log in memory" in caplog.text
