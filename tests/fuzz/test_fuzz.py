"""Every target for a moment, and the fuzzer itself: it finds what it is there to find."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from mosaik.errors import CodecError, InternalError
from tests.fuzz.target import Target, Wasteful, examine

ROOT = Path(__file__).resolve().parent.parent.parent


def run(*arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, *arguments]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)


@pytest.mark.slow
@pytest.mark.timeout(240)
def test_what_arrives_is_a_value_or_an_error_of_ours() -> None:
    """Five seconds of processor time for all; ``make soak PART=fuzz`` has half an hour."""
    done = run("-m", "tests.fuzz", "--seconds", "5")
    print(done.stdout)
    assert done.returncode == 0, done.stdout + done.stderr


def refuse(_: bytes) -> None:
    raise CodecError("as it should")


def break_down(_: bytes) -> None:
    raise InternalError("an invariant")


def take_another_error(data: bytes) -> None:
    try:
        int(data)
    except ValueError as error:
        raise KeyError from error


def turn_for_ever(_: bytes) -> None:
    while True:
        try:
            while True:
                pass
        except Exception:  # the planted bug: it swallows the alarm
            continue


def take_what_is_named(data: bytes) -> int:
    return len(bytearray(int.from_bytes(data, "big")))


@pytest.mark.parametrize(
    ("check", "data", "found"),
    [
        (refuse, b"", None),
        (break_down, b"", InternalError),
        (take_another_error, b"x", KeyError),
        (turn_for_ever, b"", Wasteful),
        (take_what_is_named, b"\x20\0\0\0", Wasteful),
    ],
)
def test_a_check_fails_for_all_but_errors_of_ours(
    check: Callable[[bytes], object], data: bytes, found: type[BaseException] | None
) -> None:
    target = Target(lambda: [data], (check,), ())
    if found is None:
        examine(target, data)
    else:
        with pytest.raises(found):
            examine(target, data)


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
def test_a_planted_bug_is_found_and_said_how_to_repeat(how: str) -> None:
    done = run("-c", PLANTED, how)
    assert done.returncode == 1, done.stdout + done.stderr
    assert "AssertionError" in done.stdout
    command = done.stdout.splitlines()[-1]
    assert command.startswith("python -m tests.fuzz planted --input 92cf"), command


def test_an_input_can_be_given_again() -> None:
    assert run("-m", "tests.fuzz", "bond", "--input", "9101").returncode == 0
