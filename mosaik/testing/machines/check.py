"""The entry point, which can be imported without the optional dependencies of the search."""

from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from mosaik.errors import ConfigError
from mosaik.machines.machine.base import Machine
from mosaik.state_machine.protocol.calls import Command, Query

M = TypeVar("M", bound=Machine)


def check_machine(
    factory: Callable[[], M],
    *,
    invariant: Callable[[M], object] | None = None,
    examples: int | Sequence[Command[Any] | Query[Any] | float] = 200,
) -> None:
    """Search for a sequence of commands, queries and delays that breaks a `Machine`.

    Arguments come from the annotations, with awkward values, and from earlier arguments and results.
    Delays fire timers. The same code gets the same sequences. A sequence fails if:

    * a command raises anything but `Rejected`, or a query anything but that or a `LookupError`;
    * a step takes two seconds of CPU time;
    * a query changes the state;
    * a row, an event or a command's result cannot be saved, or one object is in two rows;
    * the invariant does not hold;
    * a result or the state differs after a change of leader, as when a module's global holds state;
    * it differs if the dicts are real ones instead of views, as when an encoder has a fallback.

    The last two are checked on up to 20 sequences, in forked processes. They ignore values that vary
    from run to run. Where there is no `fork`, that includes those which depend on a global.

    There is a warning if no valid arguments are found for a method.

    Args:
        factory: Returns a new machine on each call, such as its class. It runs at its newest version.
        invariant: Gets the machine at the start and after each step. It fails by raising, or by
            returning a false value other than None.
        examples: The number of sequences to generate, each of up to 30 steps. Or the steps of one
            sequence to run instead, in which a number is a delay in seconds.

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
    if not callable(given) or not isinstance(given(), Machine):
        raise ConfigError(
            f"check_machine takes the class of a Machine or a function that creates one, not {factory!r}"
        )
    if isinstance(examples, int) and examples < 1:
        raise ConfigError(f"examples must be at least 1, not {examples}")
    Search(factory, invariant).check(examples)
