"""The kit's power and corruption rules without their haste: every crash and every byte, in rounds; and what
takes longer than a test may."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Generator, Iterator, Mapping
from contextlib import contextmanager
from itertools import chain, islice

from mosaik.testing.storage import BackendUnderTest
from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.harness.corruption import (
    HEADER_BYTES,
    CorruptionOutcome,
    FileCorruption,
    StoreImage,
    build_images,
    random_corruptions,
)
from mosaik.testing.storage.harness.disk import FileTree
from mosaik.testing.storage.rulebook.corruption import check_corruption
from mosaik.testing.storage.rulebook.model import check_sequences
from mosaik.testing.storage.rulebook.power import power_loss, power_loss_with_holes
from tests.storage.backends import example_plugin

__all__ = [
    "CORRUPTION_ROUNDS",
    "MODEL_ROUNDS",
    "POWER_ROUNDS",
    "SUBJECTS",
    "corruption",
    "model",
    "power",
]

SUBJECTS: Mapping[str, str] = {
    "sqlite": "sqlite://{dir}/store.db",
    "lmdb": "lmdb://{dir}/store",
    "rocksdb": "rocksdb://{dir}/store",
    "file": example_plugin.URL,
}
#: Histories that are recorded.
POWER_ROUNDS = 20
#: Rounds, and sequences in each, that are held against plain lists; and steps of a sequence.
MODEL_ROUNDS = 50
_SEQUENCES, _STEPS = 40, 50
#: Rounds into which the bytes are dealt.
CORRUPTION_ROUNDS = 40
#: Bytes drawn at random in all rounds together, from all of a store's bytes.
_RANDOM = 2_000
#: Bytes at a file's end that hold a footer.
_FOOT = 64


@contextmanager
def _context(backend: str, number: int) -> Generator[RuleContext]:
    """The ground of a round. The foreign package is installed for one round only, and so is what the kit
    keeps for a subject: processes that have imported it."""
    with (
        example_plugin.installed(),
        RuleContext(BackendUnderTest(SUBJECTS[backend]), seed=number, thorough=True) as context,
    ):
        yield context


def power(backend: str) -> Callable[[int], Mapping[str, int]]:
    """Rounds that record a history and try every disk that a power failure may leave of it."""

    def lose(number: int) -> Mapping[str, int]:
        with _context(backend, number) as context:
            power_loss(context)
            whole = context.crash_states
            power_loss_with_holes(context)
        return {"crashes": whole, "with holes": context.crash_states - whole}

    return lose


def model(backend: str) -> Callable[[int], Mapping[str, int]]:
    """Rounds that hold long sequences of batches, openings and kills against plain lists."""

    def compare(number: int) -> Mapping[str, int]:
        with _context(backend, number) as context:
            check_sequences(context, with_restarts=True, examples=_SEQUENCES, steps=_STEPS)
        return {"sequences": _SEQUENCES}

    return compare


def corruption(backend: str) -> Callable[[int], Mapping[str, int]]:
    """Rounds that damage every byte of headers, footers, meta pages and the last batch, and others at
    random."""

    def corrupt(number: int) -> Mapping[str, int]:
        outcomes: Counter[CorruptionOutcome] = Counter()
        with _context(backend, number) as context:
            images, rng = build_images(context), random.Random(number)
            none: FileTree = {}
            for image, tried in ((images.killed, none), (images.closed, images.killed.tree)):
                every = islice(_every_byte(image, tried, rng), number, None, CORRUPTION_ROUNDS)
                count = _RANDOM // 2 // CORRUPTION_ROUNDS
                some = chain(
                    islice(_anywhere(image, rng), count),
                    islice(random_corruptions(image, rng), count),
                )
                for each in chain(every, some):
                    outcomes[check_corruption(context, images.directory, image, each)] += 1
            for each in islice(
                _last_batch(images.unwatermarked, rng), number, None, CORRUPTION_ROUNDS
            ):
                outcomes[
                    check_corruption(context, images.directory, images.unwatermarked, each)
                ] += 1
        return {str(outcome): count for outcome, count in outcomes.items()}

    return corrupt


def _every_byte(image: StoreImage, tried: FileTree, rng: random.Random) -> Iterator[FileCorruption]:
    for path, content in image.contents.items():
        if tried.get(path) == content:
            continue
        head = min(HEADER_BYTES, len(content))
        for at in chain(range(head), range(max(head, len(content) - _FOOT), len(content))):
            yield FileCorruption(path, at, "flip", rng.randrange(8))
    if image.name == "killed":
        yield from _last_batch(image, rng)


def _anywhere(image: StoreImage, rng: random.Random) -> Iterator[FileCorruption]:
    """One bit of all that there are, over and over."""
    paths = list(image.contents)
    sizes = [len(image.contents[path]) for path in paths]
    while True:
        (path,) = rng.choices(paths, sizes)
        yield FileCorruption(
            path, rng.randrange(len(image.contents[path])), "flip", rng.randrange(8)
        )


def _last_batch(image: StoreImage, rng: random.Random) -> Iterator[FileCorruption]:
    for path in image.contents:
        for at in image.changed_offsets(path):
            yield FileCorruption(path, at, "flip", rng.randrange(8))
