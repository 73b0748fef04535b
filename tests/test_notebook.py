"""A cell that defines a machine, starts a node and joins a group can be run again after closing them.

These steps are the subject, so the tests take them without the harness.
"""

from pathlib import Path
from typing import Any

import pytest

from mosaik import ConfigError, ConsensusConfig, GroupKey, Machine, Network, command
from mosaik.errors import CodecError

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


@pytest.mark.slow
async def test_redefined_machine_is_refused_until_the_group_is_closed(tmp_path: Path) -> None:
    async with Network("cell", data_dir=tmp_path) as network:
        old, _ = await define_and_add(network, 1)
        with pytest.raises(ConfigError, match="close the group first"):
            await define_and_add(network, 10)
        await old.close()
        _new, result = await define_and_add(network, 10)
        assert result == 20


@pytest.mark.slow
async def test_data_directory_is_refused_until_its_node_is_closed(tmp_path: Path) -> None:
    async with Network("cell", data_dir=tmp_path) as old:
        _group = await define_and_add(old, 1)
        with pytest.raises(ConfigError, match="close its other Network"):
            await Network("cell", data_dir=tmp_path).start()
    async with Network("cell", data_dir=tmp_path) as new:
        _new, result = await define_and_add(new, 1)
        assert result == 2


async def test_call_of_a_redefined_machine_says_to_reopen_the_handle(tmp_path: Path) -> None:
    async with Network("cell", data_dir=tmp_path) as network:
        group, _ = await define_and_add(network, 1)
        with pytest.raises(CodecError, match="was redefined; close the handle"):
            await group.execute(define(1).add())
        await group.close()
