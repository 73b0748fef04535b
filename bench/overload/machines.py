"""The machines that are flooded. Each keeps a journal of the numbers of its commands, for the audit."""

import os
import time
from array import array
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from mosaik import Digest, Machine, command, query
from mosaik.machines import ApplyContext, KeyValue, StateMachine
from mosaik.machines.key_value import Get, Put

__all__ = ["SLEEPS", "TIMER_SECONDS", "Shop", "Subject", "subject_of"]

#: The duration of a slow command.
_WORK_SECONDS: Final = 0.001
#: Whether a slow command sleeps instead of computing. Four processes would otherwise compete for the cores.
SLEEPS: Final = (os.cpu_count() or 1) < 4
TIMER_SECONDS: Final = 0.25
_PAGE: Final = 5000


def _work() -> None:
    if SLEEPS:
        time.sleep(_WORK_SECONDS)
        return
    end = time.thread_time() + _WORK_SECONDS
    while time.thread_time() < end:
        pass


class _Plain(StateMachine[tuple[int, bytes], None, int]):
    command_type = tuple[int, bytes]
    query_type = type(None)
    result_type = int

    def __init__(self, *, is_slow: bool) -> None:
        self._is_slow = is_slow
        self.reset()

    def signature(self) -> Digest:
        return Digest("bench.overload.1")

    def reset(self) -> None:
        self.journal = array("q")

    def apply(self, command: tuple[int, bytes], context: ApplyContext) -> int:
        if self._is_slow:
            _work()
        self.journal.append(command[0])
        return 0

    def query(self, query: None) -> int:
        return 0


class _Store(KeyValue):
    journal = array("q")  # A process has only one such machine that applies commands.

    def apply(self, command: Any, context: ApplyContext) -> Any:
        if type(command) is Put:
            self.journal.append(int(command.value))
        return super().apply(command, context)


class Shop(Machine, name="shop"):
    """A `Machine` with a slow command, and with timers for a bystander."""

    count: int = 0
    numbers: dict[int, int] = {}
    rung: int = 0

    @command
    def add(self, number: int) -> None:
        _work()
        self.numbers[self.count] = number
        self.count += 1

    @command
    def remind(self, number: int) -> None:
        self.schedule(Shop.ring(number), after=TIMER_SECONDS, key=str(number))

    @command
    def ring(self, number: int) -> None:
        self.rung = max(self.rung, number)

    @query
    def last_rung(self) -> int:
        return self.rung

    @query
    def journal_from(self, start: int) -> list[int]:
        return [self.numbers[at] for at in range(start, min(start + _PAGE, self.count))]


class Subject(NamedTuple):
    """A machine, a function that makes its command from a number and some data, and one of its queries."""

    machine: Any
    command: Callable[[int, bytes], Any]
    query: Any


def subject_of(kind: str) -> Subject:
    """Return a new machine of a kind: ``machine``, ``key-value``, ``slow`` or ``fast``."""

    def command_for(number: int, data: bytes) -> object:
        if kind == "key-value":
            return Put(str(number % 1000), b"%d" % number)
        return Shop.add(number) if kind == "machine" else (number, data)

    if kind == "machine":
        return Subject(Shop(), command_for, Shop.last_rung())
    if kind == "key-value":
        return Subject(_Store(), command_for, Get("0"))
    return Subject(_Plain(is_slow=kind == "slow"), command_for, None)
