"""The caller of a command, query or task learns where it has failed."""

import asyncio
import pickle
import traceback
from collections.abc import Awaitable
from typing import Any

import pytest

from mosaik import BatchRejected, Machine, Rejected, TaskRun, command, query, task
from mosaik.errors import (
    AdditionNotInForce,
    CodecError,
    MosaikError,
    RemoteTraceback,
    TimeLimitExceeded,
)
from mosaik.groups import TaskReport
from mosaik.machines import Counter
from mosaik.machines.machine.tasks import lifecycle
from mosaik.state_machine.protocol.error_site import MAX_FRAMES_BYTES, format_frames, is_unexpected
from tests.support.fakes import KEY
from tests.support.members import SERVING, Member, Members

OPS = KEY.issue("ops", role="operator")


def look_up(password: str) -> int:
    return {password: 1}["tea"]


@task(attempts=1)
async def mail(run: TaskRun, is_broken: bool) -> Any:
    return look_up("hunter" + "2") if is_broken else Shop.buy("hunter" + "2")


class Shop(Machine, name="shop", tasks=[mail]):
    @command
    def buy(self, password: str) -> int:
        return look_up(password)

    @command
    def order(self) -> None:
        mail.enqueue(is_broken=True)
        mail.enqueue(is_broken=False)

    @query
    def price(self, kind: str = "") -> int:
        errors = {"slow": TimeLimitExceeded(), "no": Rejected(), "unprintable": KeyError(10**5000)}
        raise errors.get(kind, KeyError("tea"))


def cause_of(error: BaseException) -> RemoteTraceback:
    assert isinstance(error.__cause__, RemoteTraceback), repr(error)
    return error.__cause__


async def error_of(call: Awaitable[object]) -> MosaikError:
    with pytest.raises(MosaikError) as raised:
        await call
    return raised.value


async def failed_tasks(member: Member) -> list[TaskReport]:
    await member.group.execute(Shop.order())
    async with asyncio.timeout(60):
        while len(await member.group.tasks.list(state="failed")) < 2:
            await asyncio.sleep(0.1)
    return await member.group.tasks.list()


@pytest.mark.slow
async def test_failed_command_has_its_index_and_only_the_frames_of_the_application(
    members: Members,
) -> None:
    member = await members.start(SERVING, machine=Shop)
    error = await error_of(member.group.execute(Shop.buy("hunter2")))
    cause = cause_of(error)
    assert cause.index == await member.group.execute(Shop.order()) - 1
    assert cause.frames.count('File "') == cause.frames.count(__file__) == 2
    assert "in buy\n    return look_up(password)" in "".join(traceback.format_exception(error))
    assert "hunter2" not in cause.frames
    assert cause_of(pickle.loads(pickle.dumps(error))).args == cause.args


@pytest.mark.slow
@pytest.mark.parametrize("has_key", [True, False])
async def test_client_gets_frames_only_with_the_group_key(members: Members, has_key: bool) -> None:
    member = await members.start(SERVING, machine=Shop)
    async with member.client(Shop(), key=KEY if has_key else OPS) as client:
        batch = await error_of(client.execute_many([Shop.buy("a"), Shop.buy("b")]))
        assert isinstance(batch, BatchRejected)
        calls: list[Awaitable[object]] = [
            client.execute(Shop.buy("a")),
            client.execute(Shop.buy("a"), idempotency_key="k"),
            *(client.query(Shop.price(kind)) for kind in ("", "slow", "unprintable")),
        ]
        for error in [*batch.results, *await asyncio.gather(*map(error_of, calls))]:
            cause = cause_of(error)
            assert cause.node.startswith(member.peer.short)
            assert cause.index
            assert ("test_error_site.py" in f"{cause} {error} {vars(error)}") == has_key


async def test_query_bug_is_logged_once_a_second_and_a_refusal_never(
    members: Members, caplog: pytest.LogCaptureFixture
) -> None:
    member = await members.start(SERVING, machine=Shop)
    async with member.client(Shop()) as client:
        assert (await error_of(client.query(Shop.price("no")))).__cause__ is None
        assert isinstance(await error_of(member.group.query(Counter.Value())), CodecError)
        assert "Traceback" not in caplog.text
        await asyncio.gather(*(error_of(client.query(Shop.price())) for _ in range(5)))
        assert caplog.text.count(", in price") == 1
        await asyncio.sleep(1.1)
        with pytest.raises(KeyError, match=r"ran on node .*, at log index \d+"):
            await member.group.query(Shop.price())
        assert caplog.text.count(", in price") == 2


async def test_operator_gets_the_frames_of_tasks_only_with_the_group_key(members: Members) -> None:
    member = await members.start(SERVING, machine=Shop)
    raised, returned = await failed_tasks(member)
    assert (", in mail" in raised.error_frames, raised.error_index) == (True, None)
    assert ", in buy" in returned.error_frames
    assert returned.error_index
    for key in KEY, OPS:
        async with member.operator(key=key) as operator:
            shown = [
                (bool(it.error_node), bool(it.error_frames)) for it in await operator.tasks.list()
            ]
            assert shown == [(True, key is KEY)] * 2
            assert "test_error_site.py" not in repr(await operator.status())


async def test_large_backlog_of_tasks_keeps_no_frames(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lifecycle, "_MAX_SIZE_FOR_FRAMES", 100)
    member = await members.start(SERVING, machine=Shop)
    assert [it.error_frames for it in await failed_tasks(member)] == ["", ""]


def descend(depth: int) -> None:
    if not depth:
        raise ValueError("\ud800" + "é" * 5000)
    descend(depth - 1)


def test_frames_of_a_deep_stack_keep_both_ends_within_the_limit() -> None:
    with pytest.raises(ValueError, match="é") as raised:
        descend(200)
    text = format_frames(raised.value)
    assert len(text.encode()) <= MAX_FRAMES_BYTES
    assert all(part in text for part in ("descend(200)", " more]", "raise ValueError"))


def test_frames_follow_groups_and_causes_but_no_cycle_or_suppressed_context() -> None:
    with pytest.raises(KeyError) as raised:
        look_up("")
    outer = ValueError()
    outer.__context__ = ExceptionGroup("several", [raised.value])
    raised.value.__cause__ = outer
    assert format_frames(outer).count(", in look_up") == 1
    outer.__cause__ = None
    assert format_frames(outer) == ""


@pytest.mark.parametrize(("cls", "is_bug"), [(AdditionNotInForce, False), (CodecError, True)])
def test_error_in_a_query_is_a_bug_unless_it_awaits_an_upgrade(
    cls: type[Exception], is_bug: bool
) -> None:
    with pytest.raises(cls) as caught:
        raise cls("raised below the application's code")
    assert is_unexpected(caught.value) == is_bug
