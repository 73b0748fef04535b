"""The HTTP status of each error."""

import re
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest

from mosaik import Machine, errors, query
from mosaik.machines import Counter
from mosaik.web import HttpError, http_error
from tests.support.members import SERVING, Members
from tests.web.settings import VOLATILE

#: A new class of error fails the test until it is listed here.
EXPECTED = {
    (400, True): "InvalidIdempotencyKey",
    (403, True): "PermissionDenied",
    (409, True): "Rejected DuplicateKey IdempotencyConflict OutOfRange LockUnavailable "
    "RejectionUnavailable InvalidRequest",
    (409, False): "BatchRejected",
    (410, True): "Compacted NotRetained",
    (410, False): "ResultUnavailable",
    (413, False): "FrameTooLarge",
    (422, False): "CodecError",
    (429, True): "TooManyKeys",
    (500, True): "CommandFailed TimeLimitExceeded",
    (
        500,
        False,
    ): """MosaikError ConfigError InternalError InvalidTicket GroupError
        ApplyError GroupMismatch WrongKey AdminDisabled UnknownMember StorageError StorageUnavailable
        InvalidBatch CorruptEntry StorageFull StorageLocked StorageMismatch UnexpectedStore
        StoragePoisoned StorageLost SnapshotUnavailable InvalidSnapshot StorageClosed ImportStopped
        PurgeIncomplete""",
    (503, True): "Offline QueryOffline VersionNotInForce AdditionNotInForce DialError NetworkError "
    "StreamClosed",
    (503, False): "OutcomeUnknown GroupTerminated ClusterLost LeaseLost LinkClosed "
    "ProtocolViolation",
}
ANSWERS = {
    cls.__name__: http_error(cls.__new__(cls, "secret"))
    for cls in vars(errors).values()
    if isinstance(cls, type) and issubclass(cls, errors.MosaikError)
}


def test_every_error_class_has_its_status_and_retry_safety() -> None:
    expected = {name: pair for pair, names in EXPECTED.items() for name in names.split()}
    assert {name: (it.status, it.is_retry_safe) for name, it in ANSWERS.items()} == expected


def test_documented_table_is_true() -> None:
    rows = re.findall(r"\| (\d+) \|(.*)\|(.*)\|", http_error.__doc__ or "")
    assert {int(row[0]) for row in rows} == {status for status, _ in EXPECTED}
    for status, safe, unsafe in rows:
        for is_safe, cell in ((True, safe), (False, unsafe)):
            assert set(re.findall(r"`(\w+)`", cell)) <= set(
                EXPECTED.get((int(status), is_safe), "").split()
            )


def test_only_plain_rejections_show_their_message() -> None:
    assert {name for name, it in ANSWERS.items() if "secret" in it.detail} == {"Rejected"}
    assert http_error(KeyError("secret")) == HttpError(500, False, "internal error")


@pytest.mark.slow
def test_no_rejection_that_mosaik_raises_shows_its_message() -> None:
    root = Path(errors.__file__).parent
    sources = {it.relative_to(root).as_posix(): it.read_text("utf-8") for it in root.rglob("*.py")}
    plain = {name for name, text in sources.items() if re.search(r"\bRejected\((?!\))", text)}
    # The class itself, an example in a docstring, and copies of the application's own text.
    assert plain == {
        "errors.py",
        "machines/machine/base.py",
        "machines/machine/evaluation/runner.py",
        "machines/machine/returned/codec.py",
        # These answer only an `Operator`, and never the application's commands or queries.
        "machines/machine/evaluation/correction_step.py",
        "machines/machine/evaluation/corrections.py",
        "machines/machine/evaluation/row_edits.py",
        "machines/machine/replication/row_lookup.py",
        "services/operations/rows.py",
    }
    for name, text in sources.items():
        if re.search(r"^class \w+\((Rejected|InvalidRequest)", text, re.MULTILINE):
            import_module("mosaik." + name.removesuffix(".py").replace("/", "."))
    classes: list[type[Exception]] = [errors.Rejected]
    for cls in classes:
        classes += cls.__subclasses__()
    own = [cls for cls in classes[1:] if cls.__module__.startswith("mosaik.")]
    assert {"KeyValueRejected", "OutOfRange"} < {cls.__name__ for cls in own}
    assert [cls for cls in own if "secret" in http_error(cls.__new__(cls, "secret")).detail] == []


def test_only_safe_retries_are_invited() -> None:
    expected = {name: {"Retry-After": "1"} for name in EXPECTED[503, True].split()}
    expected["TooManyKeys"] = {"Retry-After": "60"}
    assert {name: it.headers for name, it in ANSWERS.items() if it.headers} == expected


@pytest.mark.parametrize("base", [errors.Rejected, errors.PermissionDenied])
def test_rejection_chooses_its_status(base: type[Exception]) -> None:
    missing = type("Missing", (base,), {"http_status": 404})
    assert http_error(missing("no such order")) == HttpError(404, True, "no such order")


async def test_overlong_idempotency_key_is_a_bad_request(members: Members) -> None:
    group = (await members.start(VOLATILE, machine=Counter)).group
    with pytest.raises(errors.ConfigError) as raised:
        await group.execute(Counter.Increment(1), idempotency_key="k" * 1025)
    assert http_error(raised.value).status == 400


class Ranges(Machine, name="ranges"):
    @query
    def below(self, stop: int) -> Any:
        return range(stop)


@pytest.mark.parametrize(("stop", "status"), [(2**70, 422), (3, 500)])
async def test_request_is_blamed_for_its_argument_but_not_for_the_result(
    stop: int, status: int, members: Members
) -> None:
    member = await members.start(SERVING, machine=Ranges)
    async with member.client(Ranges()) as client:
        with pytest.raises(errors.CodecError) as raised:
            await client.query(Ranges.below(stop))
    assert http_error(raised.value).status == status
