"""Checks of what replicas and callers have made of idempotency keys, against a model of the log."""

from collections import defaultdict
from collections.abc import Mapping
from typing import Final, NamedTuple

from mosaik.primitives.session_header import KEY_SIZE, SessionOp
from tests.simulation.checks.ledger import Ledger
from tests.simulation.checks.reference_keys import Decision, Verdict
from tests.simulation.checks.reference_map import ReferenceSessions
from tests.simulation.checks.violation import Property

__all__ = ["GONE_APPLIED", "GONE_REJECTED", "KeyChecker", "KeyedReply"]

#: The outcomes of a repeat whose result is gone.
GONE_APPLIED: Final = "applied, without its result"
GONE_REJECTED: Final = "rejected, without its error"


class KeyedReply(NamedTuple):
    """What the caller of a command with a key was told.

    Attributes:
        indices: The log indices that were committed during the call.
        outcome: The index and the result, the class name and the token of an error, a `Verdict` that
            refuses the key, `GONE_APPLIED` or `GONE_REJECTED`.
    """

    node: str
    key_hash: bytes
    indices: range
    outcome: object


class KeyChecker:
    """The observations of a run, by cluster id.

    Attributes:
        admissions: By log index, what each process has decided when it applied or replayed that entry.
            That is a `Verdict`, the index of the command whose result it had, or one of the ``GONE`` texts.
    """

    def __init__(self, ledger: Ledger) -> None:
        self.admissions: Final = defaultdict[bytes, list[tuple[int, str, object]]](list)
        self.replies: Final = defaultdict[bytes, list[KeyedReply]](list)
        self._ledger: Final = ledger

    def check(
        self, cluster_id: bytes, model: ReferenceSessions, results: Mapping[int, object]
    ) -> None:
        """Check a cluster whose whole log the model has followed. ``results`` has an error as a tuple."""
        ledger, committed = self._ledger, self._ledger.cluster(cluster_id).committed
        ledger.counts["keys reused"] += model.keys.reused
        ledger.counts["purges"] += len(model.purges)
        admissions: dict[int, object] = {}
        replies = defaultdict[bytes, dict[int, object]](dict)
        for index, decision in model.decisions.items():
            header = committed[index - 1].session
            assert header is not None
            is_purged = any(decision.log_index < each < index for each in model.purges)
            admissions[index], reply = _expected(index, decision, results, is_purged=is_purged)
            replies[header.key[:KEY_SIZE]][index] = reply
            ledger.counts[f"keys: {'purged' if is_purged else decision.verdict}"] += 1
            ledger.require(
                not is_purged
                or header.op is SessionOp.REPEAT
                or index in model.resent_after_expiry,
                Property.PURGED_STAYS_ERASED,
                f"entry {index} has the arguments of entry {decision.log_index}, which were purged",
            )
        for index, node, admission in self.admissions[cluster_id]:
            ledger.require(
                admission == admissions.get(index, admission),
                Property.LOG_DECIDES_KEYS,
                f"{node} made {admission!r} of entry {index}; expected {admissions.get(index)!r}",
            )
        for node, key_hash, indices, outcome in self.replies[cluster_id]:
            possible = [it for index, it in replies[key_hash].items() if index in indices]
            ledger.require(
                outcome in possible,
                Property.LOG_DECIDES_KEYS,
                f"{node} answered {outcome!r} for a key in {indices}; expected one of {possible}",
            )


def _expected(
    index: int, decision: Decision, results: Mapping[int, object], *, is_purged: bool
) -> tuple[object, object]:
    """Return the admission of an entry, and the reply to its caller."""
    verdict, first = decision
    if verdict not in (Verdict.NEW, Verdict.KNOWN):
        return (GONE_REJECTED, GONE_REJECTED) if is_purged else (verdict, verdict)
    is_error = isinstance(results[first], tuple)
    if is_purged:
        gone = GONE_REJECTED if is_error else GONE_APPLIED
        return gone, gone
    admission = Verdict.NEW if first == index else first
    return admission, results[first] if is_error else (first, results[first])
