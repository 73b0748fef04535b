"""CORR rules: corrupt data is never served and never silently dropped.

Each trial opens a corrupt store in a new process and reads everything. The corruption counts as detected if
the store raises a `StorageError`, and as harmless if the contents are unchanged. A crash does not count as
detection: verifying the store must then report the corruption.
"""

import random
from itertools import islice
from pathlib import Path
from typing import Final

from mosaik.testing.storage.context import RuleContext, has_own_files
from mosaik.testing.storage.errors import NotApplicable, NotVerifiable, RuleViolation
from mosaik.testing.storage.harness.corruption import (
    LAST_STEP,
    SEED,
    CorruptionOutcome,
    FileCorruption,
    StoreImage,
    build_images,
    classify_corruption,
    random_corruptions,
)
from mosaik.testing.storage.harness.crash_states import write_tree
from mosaik.testing.storage.harness.reopen import Reopener, read_tree
from mosaik.testing.storage.registry import Guarantee, rule
from mosaik.testing.storage.worker.client import WorkerDied, WorkerTimeout
from mosaik.testing.storage.workload import Observation

#: The number of trials per store image.
_TRIALS: Final = 50
_TAIL_TRIALS: Final = 40
_END_TRIALS: Final = 8
_SERVER_TRIALS: Final = 3


@rule("CORR-01", Guarantee.CORRUPTION_DETECTING)
def corrupt_data(context: RuleContext) -> None:
    """Corruption of acknowledged data, in any file, is either detected or harmless. The store never
    returns different data and never omits any.
    """
    images = build_images(context)
    rng = random.Random(context.seed)
    for image in (images.killed, images.closed):
        for corruption in islice(random_corruptions(image, rng), _TRIALS):
            check_corruption(context, images.directory, image, corruption)


def check_corruption(
    context: RuleContext, directory: Path, image: StoreImage, corruption: FileCorruption
) -> CorruptionOutcome:
    """Corrupt a copy of a store's files, open the store on it, and return how the store reacted.

    Raise `RuleViolation` if the store failed to notice a harmful corruption.
    """
    outcome, observed = classify_corruption(
        context, directory, image, corruption.apply_to(image.tree)
    )
    if outcome is CorruptionOutcome.MISSED:
        raise RuleViolation(
            f"{image.name}; {corruption}: step {image.last} was acknowledged, but "
            f"observed {observed}"
        )
    return outcome


@rule("CORR-02", Guarantee.CORRUPTION_DETECTING)
def corrupt_last_batch(context: RuleContext) -> None:
    """Corruption of the most recent batch is never served. It is detected, is harmless, or is reported as a
    suspect tail: last entries that are corrupt and may have been acknowledged. That report stays until they
    are overwritten. Until mosaik has recorded the batch in its watermark file, a log may instead lose its
    whole share of the batch.
    """
    images = build_images(context)
    image, rng = images.unwatermarked, random.Random(context.seed)
    changed = [(path, at) for path in image.contents for at in image.changed_offsets(path)]
    for _ in range(_TAIL_TRIALS):
        path, at = rng.choice(changed)
        corruption = FileCorruption(path, at, "flip", rng.randrange(8))
        if (
            check_corruption(context, images.directory, image, corruption)
            is CorruptionOutcome.SUSPECT
        ):
            _check_suspect_range(context, images.directory, image, corruption)


def _check_suspect_range(
    context: RuleContext, directory: Path, image: StoreImage, corruption: FileCorruption
) -> None:
    """Check a store that reports its last entries as corrupt and possibly acknowledged (a suspect tail).

    The store must report the same after it is reopened, and must be intact once those entries are
    overwritten.
    """
    reopener = Reopener(context, directory, SEED, LAST_STEP, isolated=True)
    first = reopener.observe(corruption.apply_to(image.tree))
    second = reopener.observe_after_kill()
    if second != first:
        raise RuleViolation(
            f"{corruption}: the first open gave {first}, but the second gave {second}"
        )
    worker = context.open_in_worker(directory)
    worker.call("repair", SEED, LAST_STEP)
    repaired = worker.read(SEED, LAST_STEP, directory)
    worker.call("close")
    for observed in (repaired, reopener.reopen()):
        if (observed.outcome, observed.step) != ("state", LAST_STEP):
            raise RuleViolation(
                f"{corruption}: after the suspect tail was overwritten, observed {observed}"
            )


@rule("CORR-03", Guarantee.CORRUPTION_DETECTING)
def missing_file(context: RuleContext) -> None:
    """A missing file is detected, unless no data depended on it, or the store comes back empty and its logs
    have new store ids, which mark them as new replicas.
    """
    images = build_images(context)
    for image in (images.killed, images.closed):
        for missing in image.contents:
            tree = {path: content for path, content in image.tree.items() if path != missing}
            outcome, observed = classify_corruption(context, images.directory, image, tree)
            is_new = observed.outcome == "state" and not set(observed.store_ids) & set(
                image.store_ids
            )
            if outcome is CorruptionOutcome.MISSED and not (is_new and observed.step == 0):
                raise RuleViolation(f"{image.name}, with {missing} deleted: observed {observed}")


@rule("CORR-04", Guarantee.CORRUPTION_DETECTING)
def corrupt_server(context: RuleContext) -> None:
    """Corruption of data on a server is detected."""
    for number in range(_SERVER_TRIALS):
        directory = context.make_directory(f"server{number}")
        worker = context.open_in_worker(directory)
        if has_own_files(context.backend, directory):
            raise NotApplicable("the store has local files, which the other CORR rules cover")
        worker.run(SEED, 1, LAST_STEP)
        worker.call("idle")
        worker.call("close")
        corruption = context.backend.corrupt(directory, context.seed + number)
        if corruption is None:
            raise NotVerifiable("the store has no local files; implement BackendUnderTest.corrupt")
        observed = context.start_worker().read(SEED, LAST_STEP, directory)
        if observed.outcome not in {"refused", "suspect"}:
            raise RuleViolation(f"{corruption}: observed {observed}")


@rule("CORR-05", Guarantee.CORRUPTION_DETECTING)
def intact_data_is_kept(context: RuleContext) -> None:
    """Failing to open or verify a corrupt store destroys no intact data. Once the corrupt bytes are
    restored, all acknowledged data is readable.
    """
    images = build_images(context)
    for image in (images.killed, images.closed):
        for path, content in image.contents.items():
            _check_reversible(
                context, images.directory, image, FileCorruption(path, len(content) // 2, "flip")
            )


def _check_reversible(
    context: RuleContext, directory: Path, image: StoreImage, corruption: FileCorruption
) -> None:
    """Open and verify the corrupt store, restore the corrupt byte, and check that no data was lost."""
    original = (image.tree[corruption.path] or b"")[corruption.at]
    write_tree(corruption.apply_to(image.tree), directory)
    try:
        for name in ("read", "verify"):
            worker = context.start_worker()
            worker.send(
                name, *((SEED, LAST_STEP) if name == "read" else ()), *worker.place(directory)
            )
            reply = worker.receive_until("read", "verified", "refused", "untyped")[-1]
            worker.call("close")
            worker.close()
            if "refused" not in reply:
                return
    except WorkerDied, WorkerTimeout:
        return  # CORR-01 covers crashes.
    remaining = read_tree(directory)
    content = bytearray(remaining.get(corruption.path) or b"")
    if corruption.at < len(content) and content[corruption.at] == original ^ 1:
        content[corruption.at] = original
    remaining = {**remaining, corruption.path: bytes(content)}
    observed = Reopener(context, directory, SEED, image.last, isolated=True).observe(remaining)
    if not observed.has_state_of(Observation("state", image.last, store_ids=image.store_ids)):
        raise RuleViolation(
            f"{image.name}; {corruption}: the store reported the corruption, but after "
            f"the byte was restored, observed {observed}"
        )


@rule("CORR-06", Guarantee.CORRUPTION_DETECTING)
def corrupt_metadata(context: RuleContext) -> None:
    """Corruption cannot silently undo an acknowledged vote, truncation or reset, even though losing
    one does not make the log shorter.
    """
    images = build_images(context)
    rng = random.Random(context.seed)
    for image in images.metadata_only:
        changed = {
            path: offsets for path in image.contents if (offsets := image.changed_offsets(path))
        }
        for _ in range(_END_TRIALS):
            path = rng.choice(sorted(changed))
            corruption = FileCorruption(path, rng.choice(changed[path]), "flip", rng.randrange(8))
            check_corruption(context, images.directory, image, corruption)
