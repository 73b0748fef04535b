"""``mosaik storage check s3://...``: run the conformance tests (rules) for snapshot stores on a bucket."""

import asyncio
import inspect
import json
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple
from uuid import uuid4

import click
import msgspec

from mosaik._util.loops import run_together
from mosaik.cli.echo import echo
from mosaik.cli.output import print_lines, progress_bar
from mosaik.errors import StorageError
from mosaik.storage.snapshots import SnapshotStore, open_snapshot_store
from mosaik.storage.url import StorageURL
from mosaik.testing.storage import (
    GuaranteeVerdict,
    RuleOutcome,
    RuleViolation,
    SnapshotStoreConformance,
)

#: No reply of an S3 server shows whether an object has reached its disk.
_DURABLE: Final = "if the server syncs"
#: More objects than the 1,000 that one page of a listing holds.
_MANY: Final = 1020
_PARALLEL_REQUESTS: Final = 8


class _Result(NamedTuple):
    rule: str
    statement: str
    outcome: RuleOutcome
    detail: str = ""


class _Bucket(SnapshotStoreConformance):
    """Runs the conformance tests for snapshot stores on a bucket, each under a new prefix of the URL."""

    def __init__(self, url: StorageURL) -> None:
        self._url = url

    def open_store(self, directory: Path) -> SnapshotStore:
        url = msgspec.structs.replace(self._url, path=f"{self._url.path.rstrip('/')}/{directory}")
        return open_snapshot_store(url.text(password=True), data_dir=None)

    # This rule is not in the base class, because only a server lists in pages, and it takes 2,000 requests.
    def test_long_listing_is_complete_after_deletions(self, prefix: Path) -> None:
        """A listing of several pages has every object, also after others were deleted."""
        self._run(prefix, _check_long_listing)

    def check(self, name: str) -> _Result:
        """Run one rule, and delete its objects. Raise if the bucket cannot be listed."""
        test = getattr(self, f"test_{name}")
        prefix = Path(f"kit{uuid4().hex}")
        result = _Result(name, inspect.getdoc(test) or "", RuleOutcome.PASSED)
        self._run(prefix, _delete_all)  # A wrong address or secret is no fault of the server.
        try:
            test(prefix)
        except (RuleViolation, StorageError) as error:
            return result._replace(outcome=RuleOutcome.FAILED, detail=str(error))
        finally:
            with suppress(StorageError):
                self._run(prefix, _delete_all)
        return result


async def _check_long_listing(store: SnapshotStore) -> None:
    async def content() -> AsyncGenerator[bytes]:
        yield b""

    names = [f"{number:04}" for number in range(_MANY)]
    deleted = names[1:5]
    try:
        await _for_each(names, lambda name: store.put(name, content()))
        await _for_each(deleted, store.delete)
        if hidden := {*names} - {*deleted} - {*await store.names("")}:
            raise RuleViolation(
                f"the listing lacks {len(hidden):,} of {_MANY - len(deleted):,} objects, so a restore could "
                "not find the end of a backup. Use a bucket without versioning, or another server"
            )
    finally:
        with suppress(StorageError):
            await _for_each(names, store.delete)  # A listing may not find them all.


async def _for_each(names: Iterable[str], request: Callable[[str], Awaitable[None]]) -> None:
    waiting = iter(names)

    async def work() -> None:
        for name in waiting:
            await request(name)

    await run_together([work() for _ in range(_PARALLEL_REQUESTS)], until=asyncio.FIRST_EXCEPTION)


async def _delete_all(store: SnapshotStore) -> None:
    for name in await store.names(""):
        await store.delete(name)


def check_bucket(url: str, *, as_json: bool) -> None:
    """Test an S3 server as a snapshot store, print the results, and exit with status 1 if a test fails."""
    public_url = open_snapshot_store(url, data_dir=None).url
    bucket = _Bucket(StorageURL.parse(url))
    members = [*vars(SnapshotStoreConformance), *vars(_Bucket)]
    tests = [name for name in members if name.startswith("test_")]
    results: list[_Result] = []
    with progress_bar("checking", len(tests), "rules") as bar:
        for name in (each.removeprefix("test_") for each in tests):
            bar.label = f"checking {name}"
            bar(1 if results else 0)  # This counts the previous rule.
            results.append(bucket.check(name))
    passed = all(each.outcome is RuleOutcome.PASSED for each in results)
    verdict = GuaranteeVerdict.VERIFIED if passed else GuaranteeVerdict.FAILED
    if as_json:
        card = {
            "url": public_url,
            "results": [each._asdict() for each in results],
            "verdicts": {"functional": verdict, "durable": _DURABLE},
            "passed": passed,
        }
        echo(json.dumps(card, indent=2))
    else:
        print_lines(_lines(public_url, verdict, results))
    if not passed:
        raise click.exceptions.Exit(1)


def _lines(url: str, verdict: GuaranteeVerdict, results: list[_Result]) -> Generator[str]:
    failed = [each for each in results if each.outcome is RuleOutcome.FAILED]
    yield f"{url} · snapshot store"
    yield ""
    yield f"{'functional':<22}{verdict:<14}{len(results) - len(failed)} of {len(results)} passed"
    yield f"{'durable':<22}{_DURABLE}"
    for each in failed:
        yield ""
        yield f"failed: {each.statement}"
        yield f"  {each.detail}"
    yield ""
    yield "mosaik cannot see whether the server syncs an object before it acknowledges it."
    yield "Check the server's documentation and settings: the log is pruned on that reply."
