"""CORR: bytes that changed by themselves are never served, and nothing is quietly left out for them.

Each trial opens a damaged store in a process of its own and reads everything. *Detected* is a typed error,
*absent* that all is as it was; a process that dies has detected nothing, and then verifying the store has to
name the damage.
"""

from __future__ import annotations

import random
from itertools import islice
from pathlib import Path
from typing import Final

from mosaik.testing.storage.context import RuleContext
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
from mosaik.testing.storage.rule import Guarantee, rule
from mosaik.testing.storage.worker.client import WorkerDied, WorkerTimeout

__all__ = ["check_corruption"]

#: Trials of each state of the store.
_TRIALS: Final = 50
_TAIL_TRIALS: Final = 40
_END_TRIALS: Final = 8
_SERVER_TRIALS: Final = 3


@rule(
    "CORR-01",
    "Damage to what was acknowledged, in whatever file, is detected or absent: no answer differs, and "
    "nothing is left out.",
    Guarantee.CORRUPTION_DETECTING,
)
def damaged(context: RuleContext) -> None:
    images = build_images(context)
    rng = random.Random(context.seed)
    for image in (images.killed, images.closed):
        for corruption in islice(random_corruptions(image, rng), _TRIALS):
            check_corruption(context, images.directory, image, corruption)


def check_corruption(
    context: RuleContext, directory: Path, image: StoreImage, corruption: FileCorruption
) -> CorruptionOutcome:
    """Opens the damaged store.

    Raises:
        Broken: it serves something else, or less, and says nothing.
    """
    outcome, observed = classify_corruption(
        context, directory, image, corruption.apply_to(image.tree)
    )
    if outcome is CorruptionOutcome.MISSED:
        raise RuleViolation(
            f"{image.name}; {corruption}: step {image.last} was acknowledged; it gives: {observed}"
        )
    return outcome


@rule(
    "CORR-02",
    "Damage to a batch that was only just acknowledged is detected, absent, or reported as suspect, which "
    "lasts until it is overwritten; or, as long as no mark has been made of the batch, a log's part of it is "
    "gone whole. It is never served.",
    Guarantee.CORRUPTION_DETECTING,
)
def damaged_end(context: RuleContext) -> None:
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
    """A suspicion outlives an opening, and ends with what is written over it."""
    url = context.backend.url(directory)
    reopener = Reopener(context, directory, SEED, LAST_STEP, isolated=True)
    first = reopener.observe(corruption.apply_to(image.tree))
    second = reopener.observe_after_kill()
    if second != first:
        raise RuleViolation(f"{corruption}: opened once it gives {first}, opened again {second}")
    worker = context.start_worker()
    worker.call("open", url, str(directory))
    worker.call("repair", SEED, LAST_STEP)
    repaired = worker.read(SEED, LAST_STEP, url, directory)
    worker.call("close")
    for observed in (repaired, reopener.reopen()):
        if (observed.outcome, observed.step) != ("state", LAST_STEP):
            raise RuleViolation(
                f"{corruption}: suspected and then overwritten, it gives {observed}"
            )


@rule(
    "CORR-03",
    "A file that is gone is noticed, unless nothing depended on it.",
    Guarantee.CORRUPTION_DETECTING,
)
def file_gone(context: RuleContext) -> None:
    images = build_images(context)
    for image in (images.killed, images.closed):
        for missing in image.contents:
            tree = {path: content for path, content in image.tree.items() if path != missing}
            outcome, observed = classify_corruption(context, images.directory, image, tree)
            new = observed.outcome == "state" and not set(observed.store_ids) & set(image.store_ids)
            if outcome is CorruptionOutcome.MISSED and not (new and observed.step == 0):
                raise RuleViolation(f"{image.name}, without {missing}: it gives {observed}")


@rule(
    "CORR-04",
    "Damage to what a server holds is detected.",
    Guarantee.CORRUPTION_DETECTING,
)
def damaged_server(context: RuleContext) -> None:
    for number in range(_SERVER_TRIALS):
        directory = context.make_directory(f"server{number}")
        url = context.backend.url(directory)
        worker = context.start_worker()
        worker.call("open", url, str(directory))
        if context.backend.files(directory):
            raise NotApplicable("the store is in files, which other rules damage")
        worker.run(SEED, 1, LAST_STEP)
        worker.call("idle")
        worker.call("close")
        corruption = context.backend.corrupt(directory, context.seed + number)
        if corruption is None:
            raise NotVerifiable("nobody has told the kit how to damage what is not in files here")
        observed = context.start_worker().read(SEED, LAST_STEP, url, directory)
        if observed.outcome not in {"refused", "suspect"}:
            raise RuleViolation(f"{corruption}: it gives {observed}")


@rule(
    "CORR-05",
    "A refused opening, and verifying, leave what is not damaged: once the damaged bytes are as they were, "
    "all that was acknowledged is there.",
    Guarantee.CORRUPTION_DETECTING,
)
def damage_undone(context: RuleContext) -> None:
    images = build_images(context)
    for image in (images.killed, images.closed):
        for path, content in image.contents.items():
            _check_reversible(
                context, images.directory, image, FileCorruption(path, len(content) // 2, "flip")
            )


def _check_reversible(
    context: RuleContext, directory: Path, image: StoreImage, corruption: FileCorruption
) -> None:
    """Opens the damaged store, verifies it, closes it both times, and undoes the damage."""
    url, original = (
        context.backend.url(directory),
        (image.tree[corruption.path] or b"")[corruption.at],
    )
    write_tree(corruption.apply_to(image.tree), directory)
    try:
        for name in ("read", "verify"):
            worker = context.start_worker()
            worker.send(name, *((SEED, LAST_STEP) if name == "read" else ()), url, str(directory))
            reply = worker.receive_until("read", "verified", "refused", "untyped")[-1]
            worker.call("close")
            worker.close()
            if "refused" not in reply:
                return
    except (WorkerDied, WorkerTimeout):
        return  # a process that dies of damage is another rule's business
    remaining = read_tree(directory)
    content = bytearray(remaining.get(corruption.path) or b"")
    if corruption.at < len(content) and content[corruption.at] == original ^ 1:
        content[corruption.at] = original
    remaining = {**remaining, corruption.path: bytes(content)}
    observed = Reopener(context, directory, SEED, image.last, isolated=True).observe(remaining)
    if (observed.outcome, observed.step, observed.store_ids) != (
        "state",
        image.last,
        image.store_ids,
    ):
        raise RuleViolation(
            f"{image.name}; {corruption}: it was refused, and with that byte as it was it gives: {observed}"
        )


@rule(
    "CORR-06",
    "A vote, a truncation and a reset are not taken back by damage either, though without them the log is as "
    "long as with them, or longer.",
    Guarantee.CORRUPTION_DETECTING,
)
def damaged_record(context: RuleContext) -> None:
    images = build_images(context)
    rng = random.Random(context.seed)
    for image in images.metadata_only:
        changed = {
            path: observed for path in image.contents if (observed := image.changed_offsets(path))
        }
        for _ in range(_END_TRIALS):
            path = rng.choice(sorted(changed))
            corruption = FileCorruption(path, rng.choice(changed[path]), "flip", rng.randrange(8))
            check_corruption(context, images.directory, image, corruption)
