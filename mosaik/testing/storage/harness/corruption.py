"""Corrupts the files of a store, and classifies how the store reacts.

The store first gets a fixed workload of numbered commits, which are called steps. An image is a copy of its
files after a step. The watermark is a file in which mosaik records the last acknowledged entry, with a delay.
"""

import random
from collections.abc import Iterator, Mapping, Sequence
from enum import StrEnum
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.harness.crash_states import write_tree
from mosaik.testing.storage.harness.disk import SECTOR, FileTree
from mosaik.testing.storage.harness.reopen import Reopener, read_tree
from mosaik.testing.storage.worker.client import WorkerDied, WorkerTimeout
from mosaik.testing.storage.workload import GROWTH_STEPS, Observation

#: The workload that is stored: about a thousand entries.
SEED: Final = "long 0"
#: Its last appending step.
LAST_STEP: Final = GROWTH_STEPS
#: The number of bytes at the start of a file that are treated as headers and meta pages.
HEADER_BYTES: Final = 8192


class CorruptionOutcome(StrEnum):
    """How a store reacted to corruption.

    Attributes:
        DETECTED: The store raised a `StorageError`.
        HARMLESS: The store served exactly the acknowledged state.
        SUSPECT: The store reported its last entries as corrupt and possibly acknowledged.
        DROPPED: The last batch, or one log's share of it, is missing as if it had never been
            written. Allowed only before mosaik has recorded the batch in its watermark file.
        CRASHED: The reading process died or hung, and verifying the store then reported an error.
        MISSED: Anything else. This violates the rules.
    """

    DETECTED = "detected"
    HARMLESS = "harmless"
    SUSPECT = "suspect"
    DROPPED = "dropped"
    CRASHED = "crashed"
    MISSED = "missed"


class StoreImage(NamedTuple):
    """A copy of a store's files, taken after commit number ``last`` of the test workload.

    ``before`` has the files before that commit. ``is_watermarked`` says that mosaik has also recorded the
    commit in its watermark file, by which it detects lost entries.
    """

    name: str
    tree: FileTree
    before: FileTree
    last: int
    is_watermarked: bool
    store_ids: tuple[str, ...]

    @property
    def contents(self) -> Mapping[str, bytes]:
        """The files that are not empty."""
        return {path: content for path, content in self.tree.items() if content}

    def changed_offsets(self, path: str) -> list[int]:
        """Return the byte offsets in a file that the last commit changed."""
        old, new = self.before.get(path) or b"", self.tree[path] or b""
        return [at for at in range(len(new)) if old[at : at + 1] != new[at : at + 1]]


class FileCorruption(NamedTuple):
    """A modification of one file, relative to the store's directory, at the byte offset ``at``.

    `flip` flips bit number ``amount``, `zero` zeroes ``amount`` bytes (up to a sector), and `cut`
    truncates.
    """

    path: str
    at: int
    kind: str
    amount: int = 0

    def apply_to(self, tree: FileTree) -> FileTree:
        """Return a copy of `tree` with the corruption applied."""
        content = bytearray(tree[self.path] or b"")
        if self.kind == "flip":
            content[self.at] ^= 1 << self.amount
        elif self.kind == "zero":
            end = min(len(content), self.at + self.amount)
            content[self.at : end] = bytes(end - self.at)
        else:
            del content[self.at :]
        return {**tree, self.path: bytes(content)}

    def __str__(self) -> str:
        how = {
            "flip": f"bit {self.amount} flipped",
            "zero": f"{self.amount} bytes zeroed",
            "cut": "cut",
        }
        return f"{self.path}, {how[self.kind]} at byte {self.at}"


class StoreImages(NamedTuple):
    """Copies (images) of one store's files, taken at the points where corruption is injected.

    Attributes:
        directory: The directory in which the images must be opened.
        killed: The process was killed while idle, after mosaik had recorded the last acknowledged entry in
            its watermark file.
        unwatermarked: The process was killed right after one more batch.
        closed: The store was closed cleanly.
        metadata_only: The process was killed while idle after a lone vote, a truncation and a
            reset.
    """

    directory: Path
    killed: StoreImage
    unwatermarked: StoreImage
    closed: StoreImage
    metadata_only: Sequence[StoreImage]


def build_images(context: RuleContext) -> StoreImages:
    """Write about a thousand entries to a new store, and return copies of its files at several points.

    The store is closed and reopened halfway.
    """
    directory = context.make_fast_directory("corruption")
    worker = context.open_in_worker(directory)
    context.require_files(directory)
    worker.run(SEED, 1, LAST_STEP // 2)
    worker.call("close")
    worker.open(directory)
    worker.run(SEED, LAST_STEP // 2 + 1, LAST_STEP - LAST_STEP // 2 - 2)
    before = read_tree(directory)
    worker.run(SEED, LAST_STEP - 1, 1)
    worker.call("idle")
    killed = read_tree(directory)
    worker.run(SEED, LAST_STEP, 1)
    unwatermarked = read_tree(directory)
    store_ids = worker.read(SEED, LAST_STEP, directory).store_ids
    worker.call("close")
    closed = read_tree(directory)
    worker.open(directory)
    metadata_only: list[StoreImage] = []
    for step, what in enumerate(("vote", "truncation", "reset"), LAST_STEP + 1):
        previous = read_tree(directory)
        worker.run(SEED, step, 1)
        worker.call("idle")
        metadata_only.append(
            StoreImage(
                f"killed after a {what}", read_tree(directory), previous, step, True, store_ids
            )
        )
    worker.call("close")
    return StoreImages(
        directory,
        StoreImage("killed", killed, before, LAST_STEP - 1, True, store_ids),
        StoreImage(
            "killed after one more batch", unwatermarked, killed, LAST_STEP, False, store_ids
        ),
        StoreImage("closed", closed, killed, LAST_STEP, True, store_ids),
        metadata_only,
    )


def random_corruptions(image: StoreImage, rng: random.Random) -> Iterator[FileCorruption]:
    """Yield random corruptions of a store's files, without end.

    The files take turns. Each is corrupted in its first 8 KiB, in the bytes that the last commit changed, and
    at any offset.
    """
    contents = image.contents
    changed = {path: offsets for path in contents if (offsets := image.changed_offsets(path))}
    while True:
        for path, content in contents.items():
            yield _random_corruption(path, rng.randrange(min(HEADER_BYTES, len(content))), rng)
            if path in changed:
                yield _random_corruption(path, rng.choice(changed[path]), rng)
            yield _random_corruption(path, rng.randrange(len(content)), rng)


def _random_corruption(path: str, at: int, rng: random.Random) -> FileCorruption:
    kind = rng.choice(["flip", "flip", "flip", "zero", "cut"])
    return FileCorruption(
        path, at, kind, rng.randrange(8) if kind == "flip" else rng.randint(1, SECTOR)
    )


def classify_corruption(
    context: RuleContext, directory: Path, image: StoreImage, tree: FileTree
) -> tuple[CorruptionOutcome, Observation]:
    """Open a store on the files `tree`, a corrupt version of `image`, and classify how it reacts.

    The store is opened in a new process. Return the class of the reaction, and what was read.
    """
    observed = Reopener(context, directory, SEED, image.last, isolated=True).observe(tree)
    if observed.outcome == "refused":
        return CorruptionOutcome.DETECTED, observed
    if observed.outcome in {"crashed", "hung"}:
        verdict = _verify(context, directory, tree)
        outcome = (
            CorruptionOutcome.CRASHED if verdict.startswith("refused") else CorruptionOutcome.MISSED
        )
        detail = f"{observed.detail}; verifying the store in a new process gave: {verdict}"
        return outcome, msgspec.structs.replace(observed, detail=detail)
    if observed.store_ids and observed.store_ids != image.store_ids:
        return CorruptionOutcome.MISSED, observed
    if observed.outcome == "state" and observed.step == image.last:
        return CorruptionOutcome.HARMLESS, observed
    if observed.outcome == "suspect" and observed.step == image.last:
        # Entries that the watermark covers must be served. Only later ones may be suspect.
        is_allowed = observed.complete_step == image.last or not image.is_watermarked
        return CorruptionOutcome.SUSPECT if is_allowed else CorruptionOutcome.MISSED, observed
    if not image.is_watermarked and min(observed.log_steps, default=-1) >= image.last - 1:
        # The watermark does not cover the batch yet, so each log may lose its share of it.
        return CorruptionOutcome.DROPPED, observed
    return CorruptionOutcome.MISSED, observed


def _verify(context: RuleContext, directory: Path, tree: FileTree) -> str:
    """Write the files `tree` to the store's directory, and verify the store in a new process.

    Return that process's final reply, or the reason why there was none.
    """
    write_tree(tree, directory)
    worker = context.start_worker()
    worker.send("verify", *worker.place(directory))
    try:
        return worker.receive_until("verified", "refused", "untyped")[-1]
    except (WorkerDied, WorkerTimeout) as error:
        return str(error)
    finally:
        worker.close()
