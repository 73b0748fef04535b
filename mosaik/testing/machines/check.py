"""`check_machine`, in a module that can be imported even if Hypothesis is not installed."""

from collections.abc import Callable, Sequence
from typing import Any

from mosaik.errors import ConfigError
from mosaik.state_machine.protocol.forgotten_version import describe_forgotten_version
from mosaik.state_machine.protocol.state_machine import StateMachine


def check_machine[M: StateMachine[Any, Any, Any]](
    factory: Callable[[], M],
    *,
    invariant: Callable[[M], object] | None = None,
    examples: int | Sequence[object] = 200,
) -> None:
    """Search for a sequence of commands, queries and delays that breaks a `Machine` or a `StateMachine`.

    Arguments are generated from the type annotations, including edge cases, or reused from earlier
    arguments and results. Delays fire timers. The search is deterministic: unchanged code gets the same
    sequences in every run. A sequence fails if:

    * a command raises anything but `Rejected`, or a query anything but `Rejected` or a `LookupError`;
    * a step takes two seconds of CPU time;
    * a query changes the state;
    * the invariant does not hold.

    A sequence of a `Machine` also fails if:

    * a row, an event or a command's result cannot be saved, or one object is in two rows;
    * a result or the state differs after a change of leader, as when a module's global or a `Local`
      attribute holds state;
    * a result or the state differs if the dict attributes are real dicts instead of mosaik's views of the
      rows, as when an encoder does not recognize a view and uses its fallback.

    The last two conditions are checked on up to 20 sequences, in forked processes. These checks ignore
    values that vary from run to run. On a system without `fork`, they also ignore values that depend on a
    global.

    The commands and queries of a `StateMachine` come from its `command_type` and `query_type`. A
    sequence also fails if:

    * a command changes the state and then raises `Rejected`;
    * a result or the state differs on a second machine, or in a process with another hash seed;
    * the machine has snapshots, and the commands fail `assert_snapshot_equivalent`.

    These checks compare the machine's attributes, including the order of each dict. Define `__getstate__`
    to leave out an attribute such as a cache, or to return the contents of a database. Other processes must
    be able to import the machine, so pass its class, a `functools.partial` of the class, or a named
    function. In a script, put the call under `if __name__ == "__main__":`.

    There is a warning if no valid arguments are found for a method, or if another process cannot import
    a `StateMachine`, such as a class that is defined in a function.

    Args:
        factory: Returns a new machine on each call, such as its class. It runs at its newest version.
        invariant: Gets the machine at the start and after each step. It fails by raising, or by
            returning a false value other than None.
        examples: The number of sequences to generate, each of up to 30 steps. Or the steps of one
            sequence to run instead, in which a number is a delay in seconds. If the type of a step does
            not tell what it is, write `("execute", command)`, `("query", query)` or `("advance", seconds)`.

    Raises:
        AssertionError: A sequence fails. The message has the shortest one found, as code to paste.
        ConfigError: The extra `testing` is not installed, or an argument is invalid.
    """
    try:
        from mosaik.testing.machines.search import Search
    except ModuleNotFoundError as error:
        raise ConfigError(
            f"check_machine needs {error.name}; to add it: pip install 'mosaik-raft[testing]'"
        ) from error
    given: Any = factory
    if not callable(given) or not isinstance(given(), StateMachine):
        raise ConfigError(
            "check_machine takes the class of a Machine or a StateMachine, or a function that creates "
            f"one, not {factory!r}"
        )
    if forgotten := describe_forgotten_version(factory()):
        raise ConfigError(forgotten)
    if isinstance(examples, int) and examples < 1:
        raise ConfigError(f"examples must be at least 1, not {examples}")
    Search(factory, invariant).check(examples)
