"""Fuzzes each target in a child process, because libFuzzer exits the process that it runs in."""

import importlib
import os
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random
from types import FunctionType
from typing import Any, Final, NoReturn

from tests.fuzz import clients, network, stored
from tests.fuzz.mutation import mutate, mutate_bytes
from tests.fuzz.target import MAX_INPUT, check_input

__all__ = ["TARGETS", "check_input", "fuzz"]

try:
    atheris: Any = importlib.import_module("atheris")
except ImportError as error:
    print(f"atheris is not available ({error}); mutating at random, without coverage guidance")
    atheris = None

TARGETS: Final = {**network.TARGETS, **stored.TARGETS, **clients.TARGETS}

#: JSON and MessagePack nested deeper than the interpreter's stack. Decoders must reject them.
_DEEP: Final = (b"[" * 8000, b'{"value":' * 1500, b"\x91" * 8000, b"\x81\xa1a" * 4000)


def fuzz(name: str, seconds: float, seed: int, corpus: Path | None) -> bool:
    """Fuzz one target, and print the result and a command that replays any failure.

    Args:
        seconds: CPU time to spend.
        corpus: Where to keep inputs that reach new code.

    Returns:
        True if the target passed.
    """
    with tempfile.TemporaryDirectory() as scratch:
        corpus_dir, artifacts = (
            (corpus or Path(scratch, "corpus")) / name,
            Path(scratch, "artifacts"),
        )
        corpus_dir.mkdir(parents=True, exist_ok=True)
        artifacts.mkdir()
        sys.stdout.flush()
        child = os.fork()
        if not child:
            _run(name, seconds, seed, corpus_dir, artifacts)
        _, status = os.waitpid(child, 0)
        if status:
            print(f"{name} failed:\n{(artifacts / 'log').read_text(errors='replace')}")
        for path in artifacts.iterdir():
            if path.name != "log":
                print(f"python -m tests.fuzz {name} --input {path.read_bytes().hex()}")
    return not status


def _run(name: str, seconds: float, seed: int, corpus: Path, artifacts: Path) -> NoReturn:
    """Fuzz a target in the child process, until the time is up or an input fails."""
    log = os.open(artifacts / "log", os.O_WRONLY | os.O_CREAT)
    os.dup2(log, sys.stderr.fileno())
    try:
        seeds = [*TARGETS[name].seeds(), *_DEEP]
        if atheris is not None:
            for function in _functions(TARGETS[name].modules):
                atheris.instrument_func(function)
        run_input = _make_callback(name, time.process_time() + seconds, artifacts / "input")
        if atheris is None:
            _fuzz_randomly(run_input, seeds, Random(seed))
        for number, data in enumerate(seeds):
            (corpus / f"seed-{number}").write_bytes(data)
        _fuzz_guided(run_input, corpus, artifacts, seed)
    except BaseException:  # no caller in a forked child would print it
        traceback.print_exc()
    _exit_child(1)


def _exit_child(status: int) -> NoReturn:
    """Exit the child process. The fuzzer's loop never returns."""
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(status)


def _make_callback(name: str, end: float, artifacts: Path) -> Callable[[bytes], None]:
    """Return the fuzzer's callback, which checks one input or exits when the time is up."""
    count = 0

    def run_input(data: bytes) -> None:
        nonlocal count
        if time.process_time() >= end:
            print(f"{name:<10} {count:>9,} inputs")
            _exit_child(0)
        count += 1
        try:
            check_input(TARGETS[name], data)
        except BaseException:  # every exception is a failure, including SystemExit
            artifacts.write_bytes(data)
            traceback.print_exc()
            _exit_child(1)

    return run_input


def _fuzz_randomly(run_input: Callable[[bytes], None], seeds: list[bytes], rng: Random) -> NoReturn:
    for data in seeds:
        run_input(data)
    while True:
        data = rng.choice(seeds)
        for _ in range(rng.randint(1, 4)):
            data = mutate(data, rng, mutate_bytes)
        run_input(data[:MAX_INPUT])


def _functions(names: tuple[str, ...]) -> Iterator[FunctionType]:
    """Yield all functions and methods defined in these modules."""
    for name in names:
        for each in vars(sys.modules[name]).values():
            if getattr(each, "__module__", None) == name:
                members = vars(each).values() if isinstance(each, type) else (each,)
                for member in members:
                    function = getattr(member, "fget", None) or getattr(member, "__func__", member)
                    if isinstance(function, FunctionType):
                        yield function


def _fuzz_guided(
    run_input: Callable[[bytes], None], corpus: Path, artifacts: Path, seed: int
) -> None:
    def mutate_raw(data: bytes, _: Random) -> bytes:
        mutated: bytes = atheris.Mutate(data, max(len(data), MAX_INPUT))
        return mutated

    def mutator(data: bytes, size: int, number: int) -> bytes:
        return mutate(data, Random(number), mutate_raw)[:size]

    # These limits catch native code, which the alarm in `check_input` cannot interrupt.
    limits = ("-timeout=20", "-rss_limit_mb=1024", f"-max_len={MAX_INPUT}")
    # Keep all seeds: msgspec decodes in C, so they add no visible coverage.
    settings = (f"-seed={seed}", f"-artifact_prefix={artifacts}/", "-keep_seed=1", "-verbosity=0")
    atheris.Setup(["fuzz", str(corpus), *limits, *settings], run_input, custom_mutator=mutator)
    atheris.Fuzz()
