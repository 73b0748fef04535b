"""The guides' code keeps out whom they say it does.

It runs on the tools of `mosaik.testing`, as a reader's own tests would, and not on the harness.
"""

import json
import re
from functools import partial
from typing import Any

import pytest

from mosaik import PermissionDenied
from mosaik.testing import MachineHarness, MemoryGroup
from mosaik.web import server_sent_events
from tests.docs.pages import DOCS, python_blocks


def run(source: str) -> dict[str, Any]:
    names: dict[str, Any] = {"__name__": __name__}
    exec(compile(source, "the guide", "exec", dont_inherit=True), names)
    return names


def test_check_of_the_caller_refuses_another_credential() -> None:
    blocks = python_blocks(DOCS / "how-to" / "issue-credentials.md")
    prices = run(next(each for each in blocks if "context.caller" in each))["Prices"]
    harness: MachineHarness[Any] = MachineHarness(prices)
    with pytest.raises(PermissionDenied, match="only for the back office"):
        harness.execute(prices.set("tea", 1), caller="web")
    assert "tea" not in harness.machine.cents
    for cents, caller in enumerate(["back-office", None]):
        harness.execute(prices.set("tea", cents), caller=caller)
        assert harness.machine.cents["tea"] == cents


async def test_no_id_or_since_shows_a_visitor_an_event_from_before_its_visit() -> None:
    fastapi = pytest.importorskip("fastapi")
    blocks = python_blocks(DOCS / "how-to" / "watch-changes.md")
    names = run(next(each for each in blocks if "server_sent_events" in each))
    room, handler = names["Room"], names["events"]
    # The first page of events arrives before the response can end.
    names["server_sent_events"] = partial(server_sent_events, duration=0.01)

    async def read(visitor: str, since: int, last_id: str = "") -> tuple[list[str], str]:
        headers = [(b"last-event-id", last_id.encode())]
        scope = {"type": "http", "headers": headers, "session": {"visitor": visitor}}
        response = await handler(fastapi.Request(scope), since)
        body = b"".join([each async for each in response.body_iterator]).decode()
        seen = [json.loads(it).get("value", "reset") for it in re.findall("data: (.*)", body)]
        return seen, re.findall("id: (.*)", body)[-1]

    async with MemoryGroup[Any, Any, Any](room) as group:
        names["member"].group = group
        for call in (room.enter("ann"), room.say("first")):
            await group.execute(call)
        seen, old_id = await read("ann", 0)
        assert seen == ["first"]
        for call in (room.remove("ann"), room.say("secret")):
            await group.execute(call)
        with pytest.raises(PermissionDenied):
            await read("ann", 0, old_id)
        for call in (room.enter("ann"), room.enter("bob"), room.say("welcome")):
            await group.execute(call)
        for visitor in ("ann", "bob"):
            assert (await read(visitor, 0, old_id))[0] == ["reset", "welcome"]
