"""A short run of every fuzz target, and tests that the fuzzer detects planted bugs."""

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from mosaik.errors import CodecError, InternalError
from tests.fuzz.target import LimitExceeded, Target, check_input

ROOT = Path(__file__).resolve().parent.parent.parent


def run(*arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, *arguments]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)


@pytest.mark.slow
def test_decoders_survive_short_fuzz_run() -> None:
    """Five CPU seconds in total. ``make soak PART=fuzz`` runs for half an hour."""
    done = run("-m", "tests.fuzz", "--seconds", "5")
    print(done.stdout)
    assert done.returncode == 0, done.stdout + done.stderr


def refuse(_: bytes) -> None:
    raise CodecError("an expected rejection")


def violate_invariant(_: bytes) -> None:
    raise InternalError("an invariant")


def raise_foreign_error(data: bytes) -> None:
    try:
        int(data)
    except ValueError as error:
        raise KeyError from error


def loop_forever(_: bytes) -> None:
    while True:
        try:
            while True:
                pass
        except Exception:  # the planted bug: it swallows the alarm
            continue


def allocate_requested_size(data: bytes) -> int:
    return len(bytearray(int.from_bytes(data, "big")))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("check", "data", "expected"),
    [
        (refuse, b"", None),
        (violate_invariant, b"", InternalError),
        (raise_foreign_error, b"x", KeyError),
        (loop_forever, b"", LimitExceeded),
        (allocate_requested_size, b"\x20\0\0\0", LimitExceeded),
    ],
)
def test_check_input_tolerates_only_mosaik_errors(
    check: Callable[[bytes], object], data: bytes, expected: type[BaseException] | None
) -> None:
    target = Target(lambda: [data], (check,), ())
    if expected is None:
        check_input(target, data)
    else:
        with pytest.raises(expected):
            check_input(target, data)


PLANTED = """
import sys
import msgspec
from tests.fuzz import campaign
from tests.fuzz.target import Target

def check(data):
    try:
        term, name = msgspec.msgpack.decode(data, type=tuple[int, str])
    except msgspec.MsgspecError:
        return
    assert term < 1 << 62

campaign.atheris = campaign.atheris if "guided" in sys.argv else None
campaign.TARGETS["planted"] = Target(lambda: [msgspec.msgpack.encode((7, "name"))], (check,), ())
sys.exit(not campaign.fuzz("planted", 5, 1, None))
"""


@pytest.mark.slow
@pytest.mark.parametrize("how", ["guided", "at random"])
def test_fuzzer_finds_planted_bug_and_prints_replay_command(how: str) -> None:
    done = run("-c", PLANTED, how)
    assert done.returncode == 1, done.stdout + done.stderr
    assert "AssertionError" in done.stdout
    command = done.stdout.splitlines()[-1]
    assert command.startswith("python -m tests.fuzz planted --input 92cf"), command


@pytest.mark.slow
def test_input_option_replays_one_input() -> None:
    assert run("-m", "tests.fuzz", "bond", "--input", "9101").returncode == 0
