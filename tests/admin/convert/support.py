"""Convert and restore the recorded backups, and run the result at the time of the recording."""

import time
from collections.abc import AsyncGenerator, Iterable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Final

import msgspec
import pytest

from mosaik import ConsensusConfig, EncryptionKey, Group, Network
from mosaik.admin.convert.run import Conversion, convert_backups
from mosaik.cli import main
from mosaik.machines import StateMachine
from mosaik.primitives.encryption import using_keys
from tests.admin.convert.machines import ALONE, DELAY, NETWORK, Diary, Kiosk, Shop, key_of

OUTPUT: Final = Path("new.backup")
WITH_KEY: Final = "--encryption-key-file encryption.key"
#: As in the configuration files of the three members.
THREE: Final = ConsensusConfig(bootstrap_expect=3, election_timeout=4)

AnyGroup = Group[Any, Any, Any]


class Acknowledged(msgspec.Struct):
    """How many writes each group was ``sent``, the results by their numbers, and the Unix time at the end."""

    sent: int
    orders: dict[int, int]
    puts: dict[int, int]
    ended: float


def acknowledged() -> Acknowledged:
    return msgspec.json.decode(Path("acknowledged.json").read_bytes(), type=Acknowledged)


def encryption_key() -> EncryptionKey:
    return EncryptionKey.from_file("encryption.key")


def convert(*names: str, machines: Iterable[StateMachine[Any, Any, Any]] = ()) -> Conversion:
    paths = [Path(f"{name}.backup") for name in names]
    with using_keys((encryption_key(),)):
        return convert_backups(paths, OUTPUT, machines=machines or (Shop(), Diary(), Kiosk()))


def convert_and_restore(*names: str) -> Conversion:
    conversion = convert(*names)
    restore = f"log restore {OUTPUT} sqlite --data-dir first --new-cluster --all-groups --yes"
    if main(f"{restore} {WITH_KEY}".split()):
        pytest.fail("the restore has failed")  # An AssertionError would look like a caught bug.
    return conversion


@asynccontextmanager
async def restored_node(*, are_timers_due: bool = True) -> AsyncGenerator[Network]:
    """Start the restored node while its idempotency keys are valid, whatever the date is today."""
    now = time.time
    shift = acknowledged().ended + (2 * DELAY if are_timers_due else 0) - now()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(time, "time", lambda: now() + shift)
        patch.setattr(time, "time_ns", lambda: int((now() + shift) * 1e9))
        async with Network(NETWORK, data_dir="first", encryption_key=encryption_key()) as network:
            yield network


async def join(
    network: Network,
    name: str,
    machine: StateMachine[Any, Any, Any],
    config: ConsensusConfig = ALONE,
) -> AnyGroup:
    builder = network.groups().with_key(key_of(name)).with_consensus_config(config)
    group = builder.with_state_machine(machine).with_log_storage("sqlite").join()
    await group.when().online()
    return group
