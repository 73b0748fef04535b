"""A reader gets its own types, whichever side has changed `str` to a `StrEnum` or `dict` to a `Table`."""

from typing import Any, Final

import pytest

from mosaik import Unknown
from mosaik.state_machine.protocol.internals import internals_of
from mosaik.testing import MachineHarness
from tests.groups.upgrades.releases import release
from tests.machines.machine.returned.shop import DURABLE, deploy, names_of
from tests.support.members import Members

SOURCE: Final = """
from dataclasses import dataclass
from enum import Enum, StrEnum
from mosaik import Machine, Rejected, Table, command

class Kind(StrEnum):
    WEB = "web"

K, k, M = str, str, dict

@dataclass
class Sale:
    kinds: M[int, K]
    counts: dict[K, int]
    note: str = "web"

class Closed(Rejected):
    kind: K

def values():
    error = Closed()
    error.kind = k("web")
    return (k("web"), Sale(M({1: k("web")}), {k("web"): 1})), Sale(M({1: k("web")}), {k("web"): 1}), error

class Shop(Machine, name="shop", events=[Sale], rejections=[Closed]):
    @command
    def sell(self) -> tuple[K, Sale]:
        return values()[0]
"""
OLD: Final = release(source=SOURCE)
NEW: Final = release(("str, str, dict", "Kind, Kind, Table"), source=SOURCE)


def _shown(values: Any) -> str:
    return f"{values[0]!r} {values[1]!r} {values[2].kind!r}"


def _read(writer: Any, reader: Any, spec: Any) -> Any:
    returned: Any = [internals_of(each()).returned for each in (writer, reader)]
    writing, reading = (each(spec) for each in returned)
    result, event, rejection = names_of(writer)["values"]()
    return (
        reading.read_result(writing.logged.encode(result), reader.sell()),
        reading.event_reader(Any)(writing.encode_event("key", event, lambda: None)[1]),
        reading.read_result(writing.logged.encode(rejection), reader.sell()),
    )


@pytest.mark.parametrize("rollout", [True, False])
@pytest.mark.parametrize(("writer", "reader"), [(OLD, NEW), (NEW, OLD)], ids=["old", "new"])
def test_result_event_and_rejection_have_the_types_of_their_reader(
    writer: Any, reader: Any, rollout: bool
) -> None:
    harness: Any = MachineHarness(OLD)
    harness.restart(NEW, rollout=rollout)
    seen = _read(writer, reader, harness.machine._mosaik_runner.spec)
    assert _shown(seen) == _shown(names_of(reader)["values"]())


def test_member_that_is_no_text_stays_unknown() -> None:
    edits = ("(StrEnum)", "(Enum)"), ("str, str, dict", "str | Kind, Kind, dict")
    harness: Any = MachineHarness(OLD)
    seen = _read(release(*edits, source=SOURCE), OLD, harness.machine._mosaik_runner.spec)
    assert type(seen[0][0]) is Unknown


@pytest.mark.slow
async def test_retry_under_new_code_gets_the_cached_result_with_members(members: Members) -> None:
    member = await members.add(DURABLE)
    await deploy(member, OLD)
    await member.group.execute(OLD.sell(), idempotency_key="a")
    await deploy(member, NEW)
    applied = await member.group.execute(NEW.sell(), idempotency_key="a")
    assert repr(applied.result) == repr(names_of(NEW)["values"]()[0])
