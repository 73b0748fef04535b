"""Protect the state of a `Machine` in a group from code that runs outside commands, queries and migrations.

Theory of operation
-------------------
Such code reads copies of the applied state, whose containers refuse writes. That is not enough for a thread
pool to which a command or hook has handed its work. The pool may swallow the refusal, and an assignment to
the field of a record is not refused at all. So a running command or hook fails if, during its run, another
thread is refused a write, or takes a copy and modifies it.

A pool's thread cannot be told from an unrelated one, so reading alone never fails a command or hook. The
event loop's thread is known to be unrelated to a hook, so nothing that it does fails one.

A long query reads a fork, but a pool to which it hands work reads the applied state. So if the query has
worked with other threads (`cooperation`), and any thread has read a newer state than the fork, the query runs
again on the event loop, where the state stands still.
"""

from collections.abc import Callable
from functools import partial
from threading import get_ident
from typing import Any, Final

from mosaik.errors import ConfigError
from mosaik.machines.machine.views.access import Access, written_by_thread
from mosaik.machines.machine.views.read_only import read_only_copy
from mosaik.state_machine.values.object_state import states_within


class Outside:
    """Gives code outside commands read-only copies of the state. Create it on the event loop.

    Attributes:
        running: The `Access` object of the command or hook that is running on any thread, or None.
        applied: The number of commands that have been applied.
        seen: What `applied` was when a thread other than the event loop's last read the applied state.
    """

    def __init__(self) -> None:
        self.running: Access | None = None
        self.applied = self.seen = 0
        self._loop_thread: Final = get_ident()

    def is_on_loop(self) -> bool:
        return get_ident() == self._loop_thread

    def note_read(self) -> None:
        """Note that the calling thread has just read the applied state."""
        if not self.is_on_loop():
            self.seen = max(self.seen, self.applied)

    def _run_at_risk(self) -> Access | None:
        return None if self.is_on_loop() else self.running

    def refusal(self, error: ConfigError) -> ConfigError:
        """Return `error` for a refused write, and fail any command or migration running on another thread.

        That command may have handed its work to this thread, and must not succeed with the write
        missing.
        """
        if (access := self._run_at_risk()) is not None:
            access.failure = written_by_thread(f"was refused ({error})")
        return error

    def write_refusal(self, where: str, verb: str) -> ConfigError:
        return self.refusal(
            ConfigError(
                f"{where} is replicated, so only a command can {verb} it, on its own thread. Build "
                "one on the class, not on the instance, and pass it to execute(). For a value of "
                "your own, take a copy.deepcopy()"
            )
        )

    def read(
        self, where: str, peek: Callable[[Callable[[Any], Any]], Any], *, is_test: bool
    ) -> Any:
        """Return a read-only copy of the attribute `where`. `peek(f)` must return `f(its value)`.

        With `is_test`, its records are read-only too, unless a command's thread would get other ones than
        in a group.
        """
        access, key = self._run_at_risk(), (where, get_ident())
        # Keep one copy per attribute and thread, to bound the memory. A modified copy is kept, so that it
        # fails the command.
        if access is not None and key in access.thread_copies:
            copy, states = access.thread_copies[key]
            if not any(each.has_changed() for each in states):
                return copy
        refusal = partial(self.write_refusal, where, "modify")
        copy = peek(partial(read_only_copy, refusal=refusal, records=is_test and access is None))
        if access is not None and key not in access.thread_copies:
            access.thread_copies[key] = copy, [*states_within(copy, {}, None)]
        return copy
