"""The problems of idempotency keys and their results."""

from collections.abc import Iterator
from typing import Final

from mosaik.protocol.reports.group import Problem
from mosaik.replica.lifecycle import RunningGroup
from mosaik.replica.sessions.keys.shares import Limit
from mosaik.services.status.limits import NEARLY_FULL
from mosaik.services.status.problems.texts import describe

_MORE_KEYS: Final = (
    "Raise max_idempotency_keys or shorten idempotency_period with `mosaik reconfigure`."
)
_FEWER_RESULTS: Final = (
    "Return smaller results, shorten idempotency_period with `mosaik reconfigure`, or give the node a "
    "durable log and a larger data volume."
)
#: The bytes of keys and results from which it is a problem that they have no file.
_MANY_KEY_BYTES: Final = 48 << 20

TEXTS: Final = {
    "idempotency_keys_full": (
        "critical",
        "{holder} has {count:,} idempotency keys and its limit is {limit:,} ({share}), so its "
        "new ones are refused.",
        _MORE_KEYS,
    ),
    "idempotency_keys_nearly_full": (
        "warning",
        "{holder} has {count:,} idempotency keys, and its new ones will be refused at {limit:,} ({share}).",
        _MORE_KEYS,
    ),
    "idempotency_scope_full": (
        "warning",
        "A scope has reached its limit of {limit:,} idempotency keys ({share}), so its new ones are "
        "refused. Other scopes are not affected.",
        "If that is no abuse, raise max_idempotency_keys with `mosaik reconfigure`.",
    ),
    "idempotency_results_dropped": (
        "warning",
        "The results of idempotency keys have exceeded this node's budget of {budget:,.0f} MiB, so it has "
        "dropped the oldest. Their repeats are still not applied again, but get no result.",
        _FEWER_RESULTS,
    ),
    "idempotency_results_nearly_full": (
        "warning",
        "The results of idempotency keys take {size:,.0f} MiB, and this node will drop the oldest at "
        "{budget:,.0f} MiB.",
        _FEWER_RESULTS,
    ),
    "idempotency_keys_in_memory": (
        "warning",
        "Idempotency keys and their results take {size:,.0f} MiB of memory, because this node has no "
        "durable log or no data directory.",
        "Give it both, or shorten idempotency_period with `mosaik reconfigure`.",
    ),
}

MEANINGS: Final = {
    "idempotency_keys_full": (
        "The group refuses new idempotency keys. The refusal applies to all keys, to the keys of one "
        "credential, or to the keys without a scope."
    ),
    "idempotency_keys_nearly_full": (
        f"The group has {NEARLY_FULL:.0%} of `max_idempotency_keys` or more, or a credential or scope has "
        "as much of its share."
    ),
    "idempotency_scope_full": (
        "One scope has used up its share of the idempotency keys. New keys are refused only in that scope."
    ),
    "idempotency_results_nearly_full": (
        f"The results of idempotency keys take up {NEARLY_FULL:.0%} or more of the space that is allowed "
        "for them."
    ),
    "idempotency_keys_in_memory": (
        f"Idempotency keys and their results take up {_MANY_KEY_BYTES >> 20} MiB of memory or more, because "
        "this node has no durable log or no data directory."
    ),
}


def result_problems(running: RunningGroup) -> Iterator[Problem]:
    """Yield a problem if idempotency keys and their stored results take too much room on this node."""
    keys = running.host.applier.sessions.keys
    size, budget = keys.result_bytes, running.host.applier.sessions.store.budget
    if running.host.key_usage().has_dropped_results:
        yield describe(TEXTS, "idempotency_results_dropped", budget=budget / 2**20)
    elif size >= NEARLY_FULL * budget:
        yield describe(
            TEXTS, "idempotency_results_nearly_full", size=size / 2**20, budget=budget / 2**20
        )
    if running.page_files is None and keys.page_bytes >= _MANY_KEY_BYTES:
        yield describe(TEXTS, "idempotency_keys_in_memory", size=keys.page_bytes / 2**20)


def key_problems(running: RunningGroup) -> Iterator[Problem]:
    """Yield a problem if the number of idempotency keys is near or at one of its limits.

    The group, each credential and each scope (a caller's own namespace for keys) have a limit, and the
    fullest is reported. Any user can fill a scope, so a full scope is only a warning.
    """
    usage, most = running.host.key_usage(), running.host.applier.sessions.keys.limits.count
    fullest = usage.fullest
    credential = f"The credential {fullest.caller!r}" if fullest.caller else "The group key"
    holders = [
        ("The group", usage.keys, Limit.TABLE),
        (credential, fullest.credential, Limit.CREDENTIAL),
        ("A caller that passes no scope", fullest.unscoped, Limit.SCOPE),
    ]
    if fullest.scope < (limit := Limit.SCOPE.of(most)):
        holders.append(("A scope", fullest.scope, Limit.SCOPE))
    else:
        yield describe(
            TEXTS, "idempotency_scope_full", limit=limit, share=Limit.SCOPE.describe(most)
        )
    holder, count, kind = max(holders, key=lambda each: min(1, each[1] / each[2].of(most)))
    if count >= NEARLY_FULL * (limit := kind.of(most)):
        code = "idempotency_keys_full" if count >= limit else "idempotency_keys_nearly_full"
        yield describe(
            TEXTS, code, holder=holder, count=count, limit=limit, share=kind.describe(most)
        )
