"""The problems of a node as a whole: its end, its listen address, and delays of its work."""

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from mosaik.protocol.reports.group import Problem
from mosaik.replica.lifecycle import RunningGroup
from mosaik.replica.state import LAG_SECONDS
from mosaik.services.status.problems.texts import describe

TEXTS: Final = {
    "ended": (
        "critical",
        "The group has ended on this node because of {error}.",
        "The node's log has the details. Remove the cause and restart the node.",
    ),
    "node_closed": ("critical", "The node is closed.", "Start it again."),
    "threads_delayed": (
        "warning",
        "Other threads hold the interpreter lock, so this node's event loop and its writer wait about "
        "{ms:.0f} ms for it in each step of a write.",
        "Move the computation to another process, or call `sys.setswitchinterval(0.0002)`. Or run "
        "the application as `mosaik node -- COMMAND`.",
    ),
    "loop_delayed": (
        "warning",
        "Other work keeps this node's event loop busy, so it runs about {ms:.0f} ms late and delays writes.",
        "Split long computations with `await asyncio.sleep(0)` or move them to another process. Or run "
        "the application as `mosaik node -- COMMAND`. If this is `mosaik node`, it is overloaded.",
    ),
    "loop_stalled": (
        "critical",
        "The node's event loop has not answered for {seconds:.1f} s, so this status is out of date.",
        "Look for blocking code in the application, such as a slow `apply`, and for a lack of CPU.",
    ),
    "state_behind": (
        "warning",
        "This node's state is {seconds:.0f} s behind its log. Its weak queries return old data, and its "
        "commands and strong queries may time out.",
        "That is normal shortly after it has joined or restarted. Otherwise check its CPU and whatever "
        "`apply` waits for, and use another member meanwhile. If all members report this, write less. "
        "Until they have caught up, do not restart a node or move the leadership, because a change of "
        "leader takes lagging members offline.",
    ),
}

MEANINGS: Final = {
    "ended": (
        "An error has ended the group on this node. The problem is reported until the group's handles are "
        "closed. "
        'For an exception in a `StateMachine`, see "The state machine has raised" in the runbook.'
    ),
    "threads_delayed": (
        "During writes, other threads kept computing for 3 seconds, so that the event loop had to wait 3 "
        "ms for Python's interpreter lock. The thread that writes the log has to wait for that lock too."
    ),
    "loop_delayed": (
        "During writes, the event loop was busy and ran 20 ms late, for 3 seconds. `PYTHONASYNCIODEBUG=1` "
        "or a profiler finds the long callbacks. A slow leader delays the writes of all members, so first "
        "move the leadership with `mosaik leader transfer`."
    ),
    "state_behind": (
        f"An entry has been committed and stored on this node for over {LAG_SECONDS:g} seconds, and is "
        "still not applied. Weak queries return old data, and other calls may time out. The node still "
        "votes, and `/readyz` succeeds, because all members may lag together."
    ),
    "loop_stalled": "The node's event loop does not respond, so the rest of the status is out of date.",
}

#: What follows when peers cannot reach this node.
_AFTER_WRONG_LISTEN: Final = ("not_bootstrapped", "no_quorum", "member_unreachable")


def with_listen_problem(found: list[Problem], running: RunningGroup) -> list[Problem]:
    """Return ``found`` with better remedies, if this node listens on an address that peers cannot reach.

    The remedy of each problem which that can cause, such as a missing quorum, then begins with that cause.
    """
    cause = running.node.bootstrap_status().listen_problem
    return [
        replace(each, remedy=f"{cause} If that does not help: {each.remedy}")
        if cause and each.code in _AFTER_WRONG_LISTEN
        else each
        for each in found
    ]


def delay_problems(running: RunningGroup) -> Iterator[Problem]:
    """Yield a problem if the application delays this node's event loop, or applies too slowly."""
    seconds = running.host.lag.seconds()
    if seconds > LAG_SECONDS and not running.host.applier.is_suspended:
        yield describe(TEXTS, "state_behind", seconds=seconds)
    if delay := running.port.sharer.delay:
        code = "loop_delayed" if delay.cause == "callbacks" else "threads_delayed"
        yield describe(TEXTS, code, ms=delay.seconds * 1000)
