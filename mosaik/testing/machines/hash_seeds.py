"""Apply the same commands in processes with different hash seeds, which must agree.

Theory of operation
-------------------
The order of a set of strings depends on a seed that Python chooses when it starts. All machines in one
process share that seed, and so do its forks. Only new interpreters can show that `apply` depends on it.

Each child reads pickled scripts from its standard input, and writes what it has observed. The children live
as long as the search, because starting one takes far longer than a script. Their seeds are fixed, and they
are compared only with each other, so that the report does not depend on the seed of the test's own process.
"""

import os
import pickle
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from multiprocessing.spawn import import_main_path
from threading import Timer
from typing import Any, Final

from mosaik.testing.checks.snapshots import Observations, Script, first_difference

#: Two processes give a set of two strings the same order half of the time. Four do so in one case of eight.
_SEEDS: Final = (1, 2, 3, 4)
#: The seconds after which a child is taken to hang. They include its imports.
_REPLY_SECONDS: Final = 120.0
#: A child sets this variable. An unguarded main module would otherwise start children without end.
_IN_CHILD: Final = "_MOSAIK_HASH_SEED_CHILD"
_PROGRAM: Final = f"import sys; sys.path[:] = sys.argv[1:]; from {__name__} import serve; serve()"
_REMEDY: Final = "Define the machine and its commands at the top level of a module"


def require_parent() -> None:
    """Raise `RuntimeError` if this is one of the child processes that `check_machine` has started.

    That happens if importing the machine calls `check_machine`, which would start children without end.
    """
    if _IN_CHILD in os.environ:
        raise RuntimeError(
            "importing the machine calls check_machine; move that call into a test, or under "
            '`if __name__ == "__main__":`'
        )


def portable(factory: Callable[[], Any]) -> Callable[[], Any]:
    """Return a picklable factory of the same machines, for use in a child process, or else `factory`.

    A lambda cannot be pickled, but the machine that it returns often can.
    """
    with suppress(Exception):
        pickle.dumps(factory)
        return factory
    with suppress(Exception):
        machine = factory()
        # A `__getstate__` that only serves the comparisons leaves out attributes which the machine needs.
        if machine.__class__.__getstate__ is object.__getstate__:
            return partial(pickle.loads, pickle.dumps(machine))
    return factory


class HashSeeds:
    """Runs sequences of commands (scripts) in child processes with different hash seeds.

    The children start with the first script, and `close` ends them.

    Attributes:
        obstacle: Why the scripts cannot be run in other processes, or "".
    """

    def __init__(self) -> None:
        self.obstacle = ""
        self._children: Final[dict[int, subprocess.Popen[bytes]]] = {}
        self._stack: Final = ExitStack()

    def require_agreement(self, script: Script) -> None:
        """Raise `AssertionError` if the results or the final state of a script depend on the process."""
        if self.obstacle:
            return
        try:
            request = pickle.dumps(script)
        except Exception as error:  # noqa: BLE001 - pickling runs application code
            self.obstacle = f"{error}. {_REMEDY}, and pass its class or a named function"
            return
        if not self._children:
            self._children.update((seed, self._start(seed)) for seed in _SEEDS)
        # Importing the main module runs its code again, so a child does that only if it must.
        main = (
            getattr(sys.modules["__main__"], "__file__", None) if b"__main__" in request else None
        )
        try:
            # They run one at a time, because their machines may use the same files.
            first, *others = (_exchange(*it, main, request) for it in self._children.items())
        except ChildProcessError as error:
            self.obstacle = str(error)
            return
        for seed, seen in zip(_SEEDS[1:], others, strict=True):
            if difference := first_difference(first, seen):
                raise AssertionError(
                    f"apply() is not deterministic. With PYTHONHASHSEED={seed} in place of "
                    f"{_SEEDS[0]}, {difference}. Sort each set before you iterate over it, and do "
                    "not use hash(), id() or anything else that differs between processes"
                )

    def _start(self, seed: int) -> subprocess.Popen[bytes]:
        child = subprocess.Popen(  # noqa: S603 - this interpreter and a constant program
            [sys.executable, "-c", _PROGRAM, *map(str, sys.path)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env={**os.environ, "PYTHONHASHSEED": str(seed), _IN_CHILD: "1"},
        )
        self._stack.callback(_end, child)
        return child

    def close(self) -> None:
        self._stack.close()


def _end(child: subprocess.Popen[bytes]) -> None:
    with suppress(OSError), child:  # Closing the pipe of a dead child may fail.
        child.kill()


def _exchange(
    seed: int, child: subprocess.Popen[bytes], main: str | None, request: bytes
) -> Observations:
    assert child.stdin is not None
    assert child.stdout is not None
    watchdog = Timer(_REPLY_SECONDS, child.kill)
    watchdog.start()
    try:
        pickle.dump((main, request), child.stdin)
        child.stdin.flush()
        reply: Observations | Exception = pickle.load(child.stdout)  # noqa: S301 - from our own child
    except OSError, EOFError, pickle.UnpicklingError:
        reply = ChildProcessError(f"a process has ended, or hung for {_REPLY_SECONDS:g} s")
    finally:
        watchdog.cancel()
    if isinstance(reply, AssertionError):
        raise AssertionError(f"in a process with PYTHONHASHSEED={seed}, {reply}")
    if isinstance(reply, Exception):
        raise reply
    return reply


def serve() -> None:
    """Run the main loop of a child: apply each command sequence from stdin, and reply with the results.

    If a sequence fails, the reply is the error that the parent should raise.
    """
    replies = os.fdopen(os.dup(sys.stdout.fileno()), "wb")
    os.dup2(sys.stderr.fileno(), sys.stdout.fileno())  # The machine may print.
    with replies, suppress(EOFError):
        while True:
            main, request = pickle.load(sys.stdin.buffer)  # noqa: S301 - from the parent
            pickle.dump(_run(main, request), replies)
            replies.flush()


def _run(main: str | None, request: bytes) -> Observations | Exception:
    try:
        if main is not None:
            import_main_path(main)
        script: Script = pickle.loads(request)  # noqa: S301 - from the parent
    except Exception as error:  # noqa: BLE001 - an import may raise anything
        return ChildProcessError(f"another process cannot load the machine: {error!r}. {_REMEDY}")
    try:
        return script.finish(script.machine_after(0), 0)
    except Exception as error:  # noqa: BLE001 - application code may raise anything
        return AssertionError(f"the sequence raises {type(error).__name__}: {error}")
