"""Exhaustive versions of the kit's power, model and corruption rules, split into soak rounds."""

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
from mosaik.testing.storage.rulebook.power import (
    power_loss,
    power_loss_during_creation,
    power_loss_under_load,
    power_loss_with_holes,
)
from tests.storage.backends import example_plugin

__all__ = [
    "BACKENDS",
    "CORRUPTION_ROUNDS",
    "MODEL_ROUNDS",
    "POWER_ROUNDS",
    "corruption",
    "model",
    "power",
]

BACKENDS: Mapping[str, str] = {
    "sqlite": "sqlite://{dir}/store.db",
    "lmdb": "lmdb://{dir}/store",
    "rocksdb": "rocksdb://{dir}/store",
    "file": example_plugin.URL,
}
#: The number of traced workloads.
POWER_ROUNDS = 20
#: The number of rounds, the sequences per round, and the steps per sequence.
MODEL_ROUNDS = 50
_SEQUENCES, _STEPS = 40, 50
#: The number of rounds among which the byte offsets are divided.
CORRUPTION_ROUNDS = 40
#: The number of random byte offsets in all rounds together.
_RANDOM = 2_000
#: The number of bytes at the end of a file that are treated as its footer.
_FOOT = 64


@contextmanager
def _context(backend: str, number: int) -> Generator[RuleContext]:
    """Provide the context for one round.

    The example plugin is installed only for the round, so the backend object, whose fork server has
    imported the plugin, is not reused either.
    """
    with (
        example_plugin.installed(),
        RuleContext(BackendUnderTest(BACKENDS[backend]), seed=number, thorough=True) as context,
    ):
        yield context


def power(backend: str) -> Callable[[int], Mapping[str, int]]:
    """Return a round that traces a workload and checks all of its crash states."""

    def run_round(number: int) -> Mapping[str, int]:
        with _context(backend, number) as context:
            power_loss(context)
            power_loss_during_creation(context)
            power_loss_under_load(context)
            without_holes = context.crash_states
            power_loss_with_holes(context)
        return {"crashes": without_holes, "with holes": context.crash_states - without_holes}

    return run_round


def model(backend: str) -> Callable[[int], Mapping[str, int]]:
    """Return a round that compares long sequences of batches, reopens and kills with the model."""

    def run_round(number: int) -> Mapping[str, int]:
        with _context(backend, number) as context:
            check_sequences(context, with_restarts=True, examples=_SEQUENCES, steps=_STEPS)
        return {"sequences": _SEQUENCES}

    return run_round


def corruption(backend: str) -> Callable[[int], Mapping[str, int]]:
    """Return a round that corrupts its share of all header, footer and last-batch bytes, and random ones."""

    def run_round(number: int) -> Mapping[str, int]:
        outcomes: Counter[CorruptionOutcome] = Counter()
        with _context(backend, number) as context:
            images, rng = build_images(context), random.Random(number)
            none: FileTree = {}
            for image, already_covered in (
                (images.killed, none),
                (images.closed, images.killed.tree),
            ):
                exhaustive = islice(
                    _every_byte(image, already_covered, rng), number, None, CORRUPTION_ROUNDS
                )
                count = _RANDOM // 2 // CORRUPTION_ROUNDS
                sampled = chain(
                    islice(_anywhere(image, rng), count),
                    islice(random_corruptions(image, rng), count),
                )
                for each in chain(exhaustive, sampled):
                    outcomes[check_corruption(context, images.directory, image, each)] += 1
            for each in islice(
                _last_batch(images.unwatermarked, rng), number, None, CORRUPTION_ROUNDS
            ):
                outcomes[
                    check_corruption(context, images.directory, images.unwatermarked, each)
                ] += 1
        return {str(outcome): count for outcome, count in outcomes.items()}

    return run_round


def _every_byte(
    image: StoreImage, already_covered: FileTree, rng: random.Random
) -> Iterator[FileCorruption]:
    for path, content in image.contents.items():
        if already_covered.get(path) == content:
            continue
        head = min(HEADER_BYTES, len(content))
        for at in chain(range(head), range(max(head, len(content) - _FOOT), len(content))):
            yield FileCorruption(path, at, "flip", rng.randrange(8))
    if image.name == "killed":
        yield from _last_batch(image, rng)


def _anywhere(image: StoreImage, rng: random.Random) -> Iterator[FileCorruption]:
    """Yield bit flips forever, uniformly distributed over all bytes of the store."""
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
