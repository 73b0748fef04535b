"""What a member logs about the requests of operators."""

import asyncio
import logging
from contextlib import suppress
from typing import Any, get_args

import msgspec
import pytest

from mosaik import Credential, GroupKey, MosaikError, Operator, PermissionDenied, Rejected
from mosaik.config import ClientsSection
from mosaik.errors import Offline
from mosaik.machines import KeyValue
from mosaik.machines.key_value import permissions, requests
from mosaik.primitives.ids import PeerId
from mosaik.protocol.operators import operations
from mosaik.protocol.reports.tasks import TaskFilter
from mosaik.services.server import handlers, operator_log
from mosaik.state_machine.protocol.calls import Command
from mosaik.state_machine.protocol.events import Item
from tests.client.settings import serving_with
from tests.support.fakes import KEY
from tests.support.members import SERVING, Members

OPS = KEY.issue("night-shift", role="operator")
FORGERY = "x\nINFO the operator 'day-shift' requests nothing\r\x1b[2K\u2028"
#: A value for each type of an operation's fields.
SAMPLES: dict[object, object] = {
    PeerId: PeerId.from_bytes(bytes(32)),
    PeerId | None: None,
    TaskFilter: TaskFilter(),
    int: 1,
    bytes: b"",
    str: FORGERY,
}


def sample_of(cls: Any) -> Any:
    special: dict[type, list[Any]] = {
        operations.Reconfigure: [{FORGERY: 1}],
        operations.Revoke: ["web"],
    }
    required = [each for each in msgspec.structs.fields(cls) if each.required]
    return cls(*(special.get(cls) or [SAMPLES[each.type] for each in required]))


async def send(operator: Operator, operation: Any) -> None:
    with suppress(MosaikError):
        await operator._ask(await operator._find(None), operation, object)


@pytest.fixture
def log(caplog: pytest.LogCaptureFixture) -> pytest.LogCaptureFixture:
    caplog.set_level(logging.INFO, "mosaik.groups")
    return caplog


def lines_with(log: pytest.LogCaptureFixture, text: str) -> list[str]:
    messages = [each.getMessage() for each in log.records if each.levelno == logging.INFO]
    return [each for each in messages if text in each]


@pytest.mark.parametrize(
    ("key", "allow_admin", "who"),
    [(OPS, True, "'night-shift'"), (OPS, False, "'night-shift'"), (KEY, True, "the group key")],
    ids=["credential", "refused", "group key"],
)
async def test_every_request_is_logged_with_its_credential_on_one_line(
    key: GroupKey | Credential,
    allow_admin: bool,
    who: str,
    log: pytest.LogCaptureFixture,
    members: Members,
) -> None:
    limits = ClientsSection(allow_admin=allow_admin)
    member = await members.start(serving_with(limits))
    async with member.operator(key=key) as operator:
        for cls in get_args(operations.Operation):
            await send(operator, sample_of(cls))
            lines = lines_with(log, f" {cls.__name__}(")
            assert lines, f"{cls.__name__} is not logged"
            assert all(who in line and line.isprintable() for line in lines), lines
    assert bool(lines_with(log, "is refused BeginPurge(")) != allow_admin
    assert bool(lines_with(log, "is refused Revoke(")) == (key is OPS)


@pytest.mark.slow
async def test_repeated_read_is_logged_once_a_minute_for_each_name_and_a_change_always(
    log: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    monkeypatch.setattr(operator_log, "REPEAT_INTERVAL", 3.0)
    member = await members.start(SERVING)
    async with member.operator(key=OPS) as operator, member.operator() as other:
        for _ in range(3):
            await operator.status()
            await other.status()
            await operator.upgrade()
        assert len(lines_with(log, "requests GetStatus")) == 2
        assert len(lines_with(log, "requests Upgrade")) == 3
        await asyncio.sleep(3.0)
        await operator.status()
        assert len(lines_with(log, "requests GetStatus")) == 3


async def test_request_that_waits_for_a_quorum_is_logged_as_refused_once(
    log: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    def refuse(_: object) -> None:
        raise Offline("the group has no quorum")

    monkeypatch.setattr(handlers, "_require_quorum", refuse)
    member = await members.start(SERVING)
    async with member.operator(key=OPS) as operator:
        for _ in range(3):
            await send(operator, operations.Upgrade())
    (line,) = lines_with(log, "Upgrade")
    assert "is refused Upgrade(): 'the group has no quorum'" in line


async def test_credential_without_the_role_is_logged_and_cannot_purge(
    log: pytest.LogCaptureFixture, members: Members
) -> None:
    web = KEY.issue("web", role="write")
    member = await members.start(SERVING)
    async with member.operator(key=web) as operator:
        for _ in range(2):
            with pytest.raises(PermissionDenied, match="needs the role operator"):
                await operator.purge()
    (line,) = lines_with(log, "the operator 'web'")
    assert "is refused" in line


@pytest.mark.slow_variants
@pytest.mark.parametrize(("key", "who"), [(OPS, "'night-shift'"), (KEY, "the group key")])
@pytest.mark.parametrize("is_batch", [False, True])
async def test_every_command_that_needs_an_operator_is_logged_without_stored_values(
    key: GroupKey | Credential,
    who: str,
    is_batch: bool,
    log: pytest.LogCaptureFixture,
    members: Members,
) -> None:
    commands: list[Any] = [
        requests.SetQuota(1 << 30),
        requests.SetHistory(max_events=7),
        requests.ForceRevoke(1),
        requests.BeginImport(1, 100),
        requests.ContinueImport(1, (Item("k", b"hunter2", 1, 0, 1, 1),)),
        requests.FinishImport(1, 5),
    ]
    needed = {each for each in permissions._FOR_OPERATORS if Command in each.__mro__}
    assert {*map(type, commands)} == needed
    member = await members.start(SERVING, machine=KeyValue)
    async with member.client(KeyValue(), key=key) as client:
        for batch in [commands] if is_batch else [[each] for each in commands]:
            with suppress(Rejected):
                await client.execute_many(batch)
        await client.execute(requests.Put("k", b"hunter2"))
    for command in commands:
        (line,) = lines_with(log, f"requests {type(command).__name__}(")
        assert who in line
    assert lines_with(log, "max_events=7")
    assert not lines_with(log, "hunter2")
