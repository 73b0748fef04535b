"""Bytes that change by themselves: which, how, and what a store makes of it."""

from __future__ import annotations

import random
from collections.abc import Iterator, Mapping, Sequence
from enum import StrEnum
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import NotApplicable
from mosaik.testing.storage.harness.crash_states import write_tree
from mosaik.testing.storage.harness.disk import SECTOR, FileTree
from mosaik.testing.storage.harness.reopen import Reopener, read_tree
from mosaik.testing.storage.worker.client import WorkerDied, WorkerTimeout
from mosaik.testing.storage.workload import GROWTH_STEPS, Observation

__all__ = [
    "HEADER_BYTES",
    "LAST_STEP",
    "SEED",
    "CorruptionOutcome",
    "FileCorruption",
    "StoreImage",
    "StoreImages",
    "build_images",
    "classify_corruption",
    "random_corruptions",
]

#: The history that is stored: about a thousand entries.
SEED: Final = "long 0"
#: The last of its steps that appends.
LAST_STEP: Final = GROWTH_STEPS
#: Bytes at a file's beginning that hold headers and meta pages.
HEADER_BYTES: Final = 8192


class CorruptionOutcome(StrEnum):
    """What became of damage."""

    DETECTED = "detected"
    HARMLESS = "harmless"
    SUSPECT = "suspect"
    #: The damaged batch, or its part in one log, is not there, as if it had never been written.
    DROPPED = "dropped"
    #: The process died of it, or did not come to an end; verifying then named it.
    CRASHED = "crashed"
    #: Any of what must not be.
    MISSED = "missed"


class StoreImage(NamedTuple):
    """A store's files.

    Attributes:
        name: when they were taken, for people.
        tree: the files.
        before: the files before the last batch was written.
        last: the last step that is in it.
        marked: everything in it was acknowledged long ago.
        stores: the ids of the logs' stores.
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
        """The bytes of a file that the last batch changed."""
        old, new = self.before.get(path) or b"", self.tree[path] or b""
        return [at for at in range(len(new)) if old[at : at + 1] != new[at : at + 1]]


class FileCorruption(NamedTuple):
    """What is done to one file.

    Attributes:
        kind: ``flip`` of one bit, ``zero`` of up to a sector, ``cut`` of the rest.
        amount: which bit, or how many bytes.
    """

    path: str
    at: int
    kind: str
    amount: int = 0

    def apply_to(self, tree: FileTree) -> FileTree:
        """The files afterwards."""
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
    """A store in the states in which damage may meet it.

    Attributes:
        killed: its process was killed when all was acknowledged and nothing under way.
        unmarked: the same, just after one more batch.
        closed: closed cleanly.
        ends: killed when all was acknowledged and the last batch was a lone vote, a truncation or a reset.
    """

    directory: Path
    killed: StoreImage
    unwatermarked: StoreImage
    closed: StoreImage
    metadata_only: Sequence[StoreImage]


def build_images(context: RuleContext) -> StoreImages:
    """Writes the history, part of it in an earlier opening.

    Raises:
        NotApplicable: the store keeps no files here.
    """
    directory = context.make_fast_directory("damage")
    url = context.backend.url(directory)
    worker = context.start_worker()
    worker.call("open", url, str(directory))
    if not context.backend.files(directory):
        raise NotApplicable("the store keeps no files here")
    worker.run(SEED, 1, LAST_STEP // 2)
    worker.call("close")
    worker.call("open", url, str(directory))
    worker.run(SEED, LAST_STEP // 2 + 1, LAST_STEP - LAST_STEP // 2 - 2)
    before = read_tree(directory)
    worker.run(SEED, LAST_STEP - 1, 1)
    worker.call("idle")
    killed = read_tree(directory)
    worker.run(SEED, LAST_STEP, 1)
    unwatermarked = read_tree(directory)
    store_ids = worker.read(SEED, LAST_STEP, url, directory).store_ids
    worker.call("close")
    closed = read_tree(directory)
    worker.call("open", url, str(directory))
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
    """Damage without end: in turn at the beginning of a file, in the last batch, and anywhere; of every
    file that there is as often as of any other."""
    contents = image.contents
    changed = {path: found for path in contents if (found := image.changed_offsets(path))}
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
    """What the store makes of these files, which were its image, in a process of its own."""
    found = Reopener(context, directory, SEED, image.last, isolated=True).observe(tree)
    if found.outcome == "refused":
        return CorruptionOutcome.DETECTED, found
    if found.outcome in {"crashed", "hung"}:
        verdict = _verify(context, directory, tree)
        outcome = (
            CorruptionOutcome.CRASHED if verdict.startswith("refused") else CorruptionOutcome.MISSED
        )
        detail = f"{found.detail}; and verifying it in another process: {verdict}"
        return outcome, msgspec.structs.replace(found, detail=detail)
    if found.store_ids and found.store_ids != image.store_ids:
        return CorruptionOutcome.MISSED, found
    if found.outcome == "state" and found.step == image.last:
        return CorruptionOutcome.HARMLESS, found
    if found.outcome == "suspect" and found.step == image.last:
        # What was acknowledged long ago is served, and only what would lie behind it suspected.
        right = found.complete_step == image.last or not image.is_watermarked
        return CorruptionOutcome.SUSPECT if right else CorruptionOutcome.MISSED, found
    if not image.is_watermarked and min(found.log_steps, default=-1) >= image.last - 1:
        # Each log may have lost its own part of the batch, of which no mark has been made yet.
        return CorruptionOutcome.DROPPED, found
    return CorruptionOutcome.MISSED, found


def _verify(context: RuleContext, directory: Path, tree: FileTree) -> str:
    """What a process says that verifies the store."""
    write_tree(tree, directory)
    worker = context.start_worker()
    worker.send("verify", context.backend.url(directory), str(directory))
    try:
        return worker.receive_until("verified", "refused", "untyped")[-1]
    except (WorkerDied, WorkerTimeout) as error:
        return str(error)
    finally:
        worker.close()
