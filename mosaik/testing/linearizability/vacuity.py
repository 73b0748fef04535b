"""Whether a history can show anything: one in which nothing could have gone wrong proves nothing."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Hashable, Sequence
from itertools import pairwise
from typing import Final

from mosaik.testing.linearizability.history import Operation

__all__ = ["Vacuous", "assert_not_vacuous", "with_stale_read"]

#: Of the operations that were answered, at least so many must be of each kind that matters,
SHARE: Final = 0.05
#: so many begin while another one is under way,
CONCURRENT: Final = 0.1
#: and so many while one on the same key is: operations on different keys have no order to get wrong.
RIVALS: Final = 0.01

Kind = Callable[[Operation], bool]


class Vacuous(AssertionError):
    """A history shows too little to conclude anything from it."""


def _answered_true(each: Operation) -> bool:
    return each.output is True


def assert_not_vacuous(
    operations: Sequence[Operation],
    changes: Sequence[tuple[float, float]],
    *,
    is_read: Kind,
    is_exchange: Kind | None = None,
    succeeded: Kind = _answered_true,
) -> None:
    """Requires what makes a history worth checking.

    Args:
        operations: in the order in which they began, as `History.operations` gives them.
        changes: when leaders changed: from the old one's end to the new one's beginning, on the history's
            clock (`History.mark`).
        is_read: tells a strong read.
        is_exchange: tells a compare-and-exchange, whose answer depends on what was there before; for a machine
            that has none, leave it out.
        succeeded: tells an exchange that found what it expected; one that was answered True, when not given.

    Raises:
        Vacuous: fewer than a twentieth of the operations that were answered are reads, or exchanges; no
            exchange was done; few ran at the same time on one key; none was under way while a leader changed;
            or nobody asked a new leader for what had been written before it led.
    """
    ended = [each for each in operations if each.ended is not None]
    _require_share("reads", is_read, ended)
    exchanged = is_exchange or _never
    if is_exchange is not None:
        _require_share("exchanges", is_exchange, ended)
        if not any(is_exchange(each) and succeeded(each) for each in ended):
            raise Vacuous(
                "no exchange found what it expected; succeeded= tells those that did, unless they answer True"
            )
    by_key: defaultdict[Hashable, list[Operation]] = defaultdict(list)
    for each in ended:
        by_key[each.key].append(each)
    rivals = (RIVALS, by_key.values(), " on their key")
    for share, of, where in ((CONCURRENT, [ended], ""), rivals):
        overlaps = sum(map(_overlaps, of))
        if overlaps < share * len(ended):
            raise Vacuous(
                f"{overlaps} of {len(ended)} began during the one before{where}: one at a time"
            )
    # One that nobody answered proves nothing here, unless it was asked meanwhile: it may have been lost long
    # before.
    if not any(
        each.call < over and began < (each.call if each.ended is None else each.ended)
        for began, over in changes
        for each in operations
    ):
        raise Vacuous(
            f"no operation was under way during any of {len(changes)} leader changes; those that were "
            "refused or failed do not count, so let clients work before the leader goes, and until they are "
            "answered again"
        )
    written: dict[object, float] = {}
    for each in ended:
        # An exchange that did not find what it expected wrote nothing.
        if not is_read(each) and (not exchanged(each) or succeeded(each)):
            written[each.key] = min(each.ended or 0, written.get(each.key, float("inf")))
    if not any(
        over < each.call and written.get(each.key, over) < began
        for began, over in changes
        for each in ended
        if is_read(each) or exchanged(each)
    ):
        raise Vacuous("nobody asked a new leader for what had been written before it led")


def _overlaps(answered: Sequence[Operation]) -> int:
    return sum(one.call < other.call < (one.ended or 0) for one, other in pairwise(answered))


def _never(_: Operation) -> bool:
    return False


def _require_share(kind: str, wanted: Kind, answered: Sequence[Operation]) -> None:
    found = sum(map(wanted, answered))
    if not answered or found < len(answered) * SHARE:
        raise Vacuous(f"{found} of {len(answered)} operations are {kind}: too few")


def with_stale_read(
    operations: Sequence[Operation], *, is_read: Kind, written: Callable[[Operation], object | None]
) -> list[Operation]:
    """A copy in which one read saw what had been overwritten long before; no checker may let it pass.

    Args:
        operations: of which no two write the same value under one key.
        is_read: tells a strong read.
        written: the value that an operation put there for certain; None when it did not.

    Raises:
        Vacuous: there is no read after two writes that followed each other.
    """
    for at in range(len(operations) - 1, -1, -1):
        read = operations[at]
        if read.ended is None or not is_read(read):
            continue
        before = [
            each
            for each in operations[:at]
            if each.key == read.key and each.ended is not None and each.ended < read.call
        ]
        writes = [each for each in before if written(each) is not None]
        for old in writes:
            if any(old.ended is not None and old.ended < new.call for new in writes):
                stale = read._replace(output=written(old))
                return [*operations[:at], stale, *operations[at + 1 :]]
    raise Vacuous("no read can be made stale: none follows two writes of its key")
