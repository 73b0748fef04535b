"""A run of batches over two logs that anybody can compute anew, and what the logs hold after each.

A process under test writes it, and whoever survives tells from the seed alone what may be there. Steps are
numbered from 1; the state before the first is number 0. Twelve steps in a row hold every kind of batch:
appends to one log or both, votes, truncations with and without entries in their place, pruning, and
entries that fill several pages. A *long* history appends, and the logs grow, for `GROWN` steps; the three
behind them are a lone vote, truncation and reset, which leave a log no longer than it was.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping
from hashlib import blake2s
from typing import Any, Final, NamedTuple

import msgspec

from mosaik.errors import StorageError
from mosaik.primitives.entry import Entry, join_sealed, unseal
from mosaik.primitives.hard_state import LogId, WriteBatch
from mosaik.primitives.membership import Replica
from mosaik.storage import GroupLog, Store
from mosaik.testing.storage.builders import make_entries, make_identity

__all__ = [
    "GROWTH_STEPS",
    "LOG_NAMES",
    "BatchSpec",
    "InconsistentLog",
    "LogView",
    "Observation",
    "Step",
    "Workload",
    "WorkloadState",
    "decode_spec",
    "encode_spec",
    "fingerprint",
    "observe",
    "read_view",
]

#: The logs of a history, by name.
LOG_NAMES: Final = ("a", "b")
#: Steps of a long history that append.
GROWTH_STEPS: Final = 32
#: Entries that pruning leaves at most.
_ENTRIES_AFTER_PRUNE: Final = 12
_ALL: Final = 1 << 62


class LogView(NamedTuple):
    """What one log shows: all that matters to consensus, and nothing that an opening may change."""

    term: int = 0
    voted_for: bytes = b""
    last_pruned: LogId = LogId()
    entries: tuple[Entry[Any], ...] = ()

    @property
    def tail(self) -> LogId:
        """Where the log ends."""
        if not self.entries:
            return self.last_pruned
        last = self.entries[-1]
        return LogId(last.term, last.index, last.checksum)

    def __str__(self) -> str:
        vote = self.voted_for[:4].decode("ascii", "replace") if self.voted_for else "nobody"
        return f"{self.last_pruned.index}..{self.tail.index} in term {self.term}, vote for {vote}"


#: What all logs show.
WorkloadState = tuple[LogView, ...]


class BatchSpec(NamedTuple):
    """One log's part of a step: a batch, without what only the opened log knows."""

    vote: bytes = b""
    reset_to: LogId | None = None
    truncate_from: int | None = None
    entries: tuple[Entry[Any], ...] = ()
    prune_to: int | None = None

    def batch(self, log: GroupLog[Any]) -> WriteBatch[Any]:
        """The batch for a log that is open."""
        state = None
        if self.vote:
            candidate = Replica(self.vote, b"s" * 16, 0)
            term = log.hard_state.term + 1
            state = msgspec.structs.replace(log.hard_state, term=term, voted_for=candidate)
        return WriteBatch(
            hard_state=state,
            reset_to=self.reset_to,
            truncate_from=self.truncate_from,
            entries=self.entries,
            prune_to=self.prune_to,
        )

    def apply_to(self, view: LogView) -> LogView:
        """The log afterwards."""
        term, vote, last_pruned, entries = view
        if self.vote:
            term, vote = term + 1, self.vote
        if self.reset_to is not None:
            last_pruned, entries = self.reset_to, ()
        if self.truncate_from is not None:
            entries = tuple(entry for entry in entries if entry.index < self.truncate_from)
        entries += self.entries
        if self.prune_to is not None:
            last_pruned = LogView(
                last_pruned=last_pruned,
                entries=tuple(e for e in entries if e.index <= self.prune_to),
            ).tail
            entries = tuple(entry for entry in entries if entry.index > self.prune_to)
        return LogView(term, vote, last_pruned, entries)


def encode_spec(spec: BatchSpec) -> str:
    """A part as text, for another process."""
    sealed = [entry.sealed for entry in spec.entries]
    return msgspec.json.encode(spec._replace(entries=())._asdict() | {"entries": sealed}).decode()


def decode_spec(text: str) -> BatchSpec:
    """What `encode_part` made a text of."""
    wire = msgspec.json.decode(text, type=_WireSpec)
    run = tuple(unseal(sealed) for sealed in wire.entries)
    return BatchSpec(wire.vote, wire.reset_to, wire.truncate_from, run, wire.prune_to)


class _WireSpec(msgspec.Struct, frozen=True):
    vote: bytes
    reset_to: LogId | None
    truncate_from: int | None
    entries: tuple[bytes, ...]
    prune_to: int | None


def fingerprint(view: LogView) -> str:
    """A short text that differs when anything does that a log shows; begins with what people ask first."""
    content = join_sealed(view.entries) + repr(view[:3]).encode()
    return (
        f"{view.last_pruned.index}-{view.tail.index}:{blake2s(content, digest_size=8).hexdigest()}"
    )


#: One commit: a part for each log that takes part in it.
Step = Mapping[int, BatchSpec]


class Workload:
    """The steps of a seed, computed as they are asked for.

    Args:
        seed: a number, or a text, for a long history one that begins with ``long``.
    """

    def __init__(self, seed: int | str) -> None:
        self._rng = random.Random(seed)
        self._kinds = _LONG_STEPS if str(seed).startswith("long") else _STEP_CYCLE
        self.seed = seed
        self._steps: list[Step] = [{}]
        self._states: list[WorkloadState] = [tuple(LogView() for _ in LOG_NAMES)]

    def step(self, number: int) -> Step:
        """What step ``number`` writes."""
        self.state(number)
        return self._steps[number]

    def state(self, number: int) -> WorkloadState:
        """What the logs hold after step ``number``."""
        while len(self._states) <= number:
            kind = self._kinds[(len(self._states) - 1) % len(self._kinds)]
            before = self._states[-1]
            step = {position: make(self, before[position]) for position, make in kind.items()}
            after = [
                view if position not in step else step[position].apply_to(view)
                for position, view in enumerate(before)
            ]
            self._steps.append(step)
            self._states.append(tuple(after))
        return self._states[number]

    def commit(self, store: Store, logs: list[GroupLog[Any]], number: int) -> None:
        """Writes step ``number``; the logs must be as the step before left them."""
        step = self.step(number)
        store.commit(
            [(logs[position], spec.batch(logs[position])) for position, spec in step.items()]
        )

    # -- what the kinds are made of ------------------------------------------------------------------

    def _make_entries(
        self, after: LogView, *, count: int = 0, size: int = 60
    ) -> tuple[Entry[Any], ...]:
        tag = f"{self.seed}:{len(self._states)}:"
        count = count or self._rng.randint(1, 5)
        return tuple(make_entries(count, after.tail, term=max(1, after.term), size=size, tag=tag))

    def _candidate(self) -> bytes:
        return f"{self._rng.randrange(10_000):04}".encode() * 8

    def append(self, view: LogView) -> BatchSpec:
        return BatchSpec(entries=self._make_entries(view))

    def append_large(self, view: LogView) -> BatchSpec:
        return BatchSpec(entries=self._make_entries(view, size=6_000))

    def append_many(self, view: LogView) -> BatchSpec:
        return BatchSpec(entries=self._make_entries(view, count=40))

    def vote(self, _view: LogView) -> BatchSpec:
        return BatchSpec(vote=self._candidate())

    def vote_and_append(self, view: LogView) -> BatchSpec:
        vote = BatchSpec(vote=self._candidate())
        return vote._replace(entries=self._make_entries(vote.apply_to(view)))

    def truncate(self, view: LogView) -> BatchSpec:
        first = view.last_pruned.index + 1
        return BatchSpec(
            truncate_from=self._rng.randint(max(first, view.tail.index - 3), view.tail.index)
        )

    def reset(self, _view: LogView) -> BatchSpec:
        return BatchSpec(reset_to=LogId())

    def replace(self, view: LogView) -> BatchSpec:
        """Another leader's entries take the place of the last ones, and its term comes with them."""
        spec = self.truncate(view)._replace(vote=self._candidate())
        return spec._replace(entries=self._make_entries(spec.apply_to(view)))

    def prune(self, view: LogView) -> BatchSpec:
        first = (
            view.last_pruned.index + 1
        )  # goes always, as a step that changes nothing writes nothing
        return BatchSpec(prune_to=max(first, view.tail.index - _ENTRIES_AFTER_PRUNE))


_A, _B = range(len(LOG_NAMES))
_STEP_CYCLE: Final[tuple[Mapping[int, Callable[[Workload, LogView], BatchSpec]], ...]] = (
    {_A: Workload.append},
    {_A: Workload.vote},
    {_A: Workload.append, _B: Workload.append},
    {_A: Workload.append},
    {_A: Workload.replace},
    {_A: Workload.append, _B: Workload.vote_and_append},
    {_A: Workload.truncate},
    {_B: Workload.append_large},
    {_A: Workload.append, _B: Workload.replace},
    {_A: Workload.prune},
    {_A: Workload.vote_and_append, _B: Workload.prune},
    {_A: Workload.append},
)

_GROWTH_CYCLE: Final[tuple[Mapping[int, Callable[[Workload, LogView], BatchSpec]], ...]] = (
    {_A: Workload.append_many},
    {_A: Workload.vote_and_append, _B: Workload.append},
    {_A: Workload.append_many},
    {_A: Workload.append_many, _B: Workload.append_many},
)
_LONG_STEPS: Final = (
    *(GROWTH_STEPS // len(_GROWTH_CYCLE) * _GROWTH_CYCLE),
    {_A: Workload.vote},
    {_A: Workload.truncate},
    {_A: Workload.reset},
)


class Observation(msgspec.Struct, frozen=True):
    """What somebody found who opened the store and read everything.

    Attributes:
        outcome: ``state``: the logs hold what they held after a step; ``suspect``: the same, but for
            entries at the end that the store reports as suspect; ``different``: after no step;
            ``refused``: a typed error; ``untyped``: any other.
        step: the last step that fits.
        served: the last step of which nothing is missing or suspected.
        detail: the error, or what was found.
        stores: the ids of the logs' stores.
        each: of each log the last step that fits it alone, or -1.
    """

    outcome: str
    step: int = -1
    complete_step: int = -1
    detail: str = ""
    store_ids: tuple[str, ...] = ()
    log_steps: tuple[int, ...] = ()

    def __str__(self) -> str:
        where = f" of step {self.step}" if self.step >= 0 else ""
        return f"{self.outcome}{where}" + (f": {self.detail}" if self.detail else "")


class InconsistentLog(Exception):
    """A log tells two things about itself."""


def observe(open_: Callable[[], Store], workload: Workload, limit: int) -> Observation:
    """Opens the store and tells which step's state it holds, up to ``limit``."""
    try:
        store = open_()
        logs = [store.log(make_identity(name)) for name in LOG_NAMES]
        views = tuple(read_view(log) for log in logs)
    except StorageError as error:
        return Observation("refused", detail=f"{type(error).__name__}: {error}")
    except InconsistentLog as error:
        return Observation("different", detail=str(error))
    except Exception as error:  # noqa: BLE001  # whatever a store raises is its answer
        return Observation("untyped", detail=f"{type(error).__name__}: {error}")
    store_ids = tuple(log.hard_state.store.hex() for log in logs)
    step = _last_matching_step(
        workload, limit, lambda state: all(map(_matches, logs, views, state))
    )

    def last_step_of_log(position: int) -> int:
        return _last_matching_step(
            workload,
            limit,
            lambda state: _matches(logs[position], views[position], state[position]),
        )

    log_steps = tuple(map(last_step_of_log, range(len(logs))))
    suspects = [
        f"{name}: {log.suspect}" for name, log in zip(LOG_NAMES, logs, strict=True) if log.suspect
    ]
    if step < 0:
        entries = [f"{name}: {view}" for name, view in zip(LOG_NAMES, views, strict=True)]
        return Observation(
            "different",
            detail="; ".join([*entries, *suspects]),
            store_ids=store_ids,
            log_steps=log_steps,
        )
    complete_step = _last_matching_step(
        workload, step, lambda state: all(map(_contains, views, state))
    )
    outcome = "suspect" if suspects else "state"
    return Observation(outcome, step, complete_step, "; ".join(suspects), store_ids, log_steps)


def _last_matching_step(
    workload: Workload, limit: int, matches: Callable[[WorkloadState], bool]
) -> int:
    """The last step up to ``limit`` whose state fits; -1 without one."""
    return next(
        (position for position in range(limit, -1, -1) if matches(workload.state(position))), -1
    )


def _contains(view: LogView, expected: LogView) -> bool:
    """Whether all of a state is there, and perhaps more entries."""
    return view._replace(entries=view.entries[: len(expected.entries)]) == expected


def _matches(log: GroupLog[Any], view: LogView, expected: LogView) -> bool:
    """Whether a log holds just that, but for an end that it suspects."""
    if log.suspect is None:
        return view == expected
    kept = expected._replace(entries=expected.entries[: len(view.entries)])
    follows = log.suspect.start == view.tail.index + 1
    return view == kept and follows and log.suspect.end >= expected.tail.index


def read_view(log: GroupLog[Any]) -> LogView:
    """Reads a log in every way there is.

    Raises:
        Contradiction: one way tells something else than another.
        CorruptEntry: an entry is damaged.
    """
    last_pruned, tail, hard_state = log.last_pruned, log.last_id, log.hard_state
    entries = tuple(log.get_range(0, _ALL))
    view = LogView(
        hard_state.term,
        hard_state.voted_for.peer if hard_state.voted_for else b"",
        last_pruned,
        entries,
    )
    if [entry.index for entry in entries] != list(range(last_pruned.index + 1, tail.index + 1)):
        raise InconsistentLog(
            f"a log from {last_pruned.index} to {tail.index} gives {[entry.index for entry in entries]}"
        )
    if view.tail != tail or log.last() != tail.cursor or log.available().end != tail.index:
        raise InconsistentLog(
            f"tail {tail}, last {log.last()}, {log.available()}, entries to {view}"
        )
    for entry in entries:
        if log.term_at(entry.index) != entry.term:
            raise InconsistentLog(
                f"entry {entry.index} has term {entry.term}, and term_at says {log.term_at(entry.index)}"
            )
    for entry in entries[:1] + entries[-1:]:
        if log.get(entry.index) != entry:
            raise InconsistentLog(f"get({entry.index}) is not what get_range gives")
    return view
