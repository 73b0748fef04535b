"""`server_sent_events`, as a browser reads it."""

import asyncio
import json
import time
from collections import deque
from contextlib import aclosing
from pathlib import PurePosixPath
from types import SimpleNamespace
from typing import Any

import pytest
from pydantic import BaseModel, SecretStr

from mosaik import GroupKey, Machine, Table, command
from mosaik.coordination import KV, Watch, watch
from mosaik.errors import CodecError
from mosaik.machines import KeyValue
from mosaik.protocol.identity.key import shared_secret
from mosaik.web import server_sent_events
from tests.support.fakes import KEY
from tests.support.members import SERVING, Members
from tests.web.settings import VOLATILE


class Browser:
    def __init__(self) -> None:
        self.last_id: str | None = None
        self.seen: list[str] = []
        self.value: object = None

    async def read(self, events: Watch[Any], cut_after: str | None = None) -> None:
        async with aclosing(server_sent_events(events, self.last_id, duration=0.5)) as body:
            async for message in body:
                assert message.endswith(b"\n\n")
                fields = dict(line.split(": ", 1) for line in message.decode().strip().split("\n"))
                self.last_id = fields["id"]
                if "data" in fields:
                    data = json.loads(fields["data"])
                    self.seen.append(fields.get("event") or data["key"])
                    self.value = data.get("value")
                    if self.seen[-1] == cut_after:
                        return


@pytest.fixture
async def kv(members: Members) -> KV:
    group = (await members.start(VOLATILE, machine=KeyValue(history_events=4))).group
    return KV(group)


async def test_browser_that_has_seen_no_event_resumes_without_a_gap(kv: KV) -> None:
    browser = Browser()
    await kv.put("before", b"")
    await browser.read(kv.watch(""))
    for key in "ab":
        await kv.put(key, b"")
        await browser.read(kv.watch(""))
    assert browser.seen == ["a", "b"]


async def test_browser_that_is_cut_off_within_a_revision_loses_no_event(kv: KV) -> None:
    browser = Browser()
    await kv.put("x/a", b"")
    since = await kv.put("x/b", b"")
    await kv.delete_prefix("x/")
    await browser.read(kv.watch("", since=since), cut_after="x/a")
    await browser.read(kv.watch("", since=since))
    assert browser.seen == ["x/a", "x/a", "x/b"]


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["compacted", "other cluster", "invalid"])
async def test_id_that_cannot_be_resumed_gives_a_reset_and_then_new_events(
    kv: KV, cause: str
) -> None:
    browser = Browser()
    revision = await kv.put("first", b"")
    await browser.read(kv.watch(""))
    if cause == "compacted":
        await asyncio.sleep(30)  # The member keeps the events of a recent watch.
    for _ in range(10 if cause == "compacted" else 1):
        await kv.put("missed", b"")
    ids = {"compacted": browser.last_id, "other cluster": f"ab-{revision}", "invalid": "9" * 5000}
    browser.last_id = ids[cause]
    await browser.read(kv.watch(""), cut_after="reset")
    await kv.put("new", b"")
    await browser.read(kv.watch(""))
    assert browser.seen == ["reset", "new"]


def with_revision(event_id: str | None, revision: int) -> str:
    cluster, _, *signature = str(event_id).split("-")
    return "-".join([cluster, str(revision), *signature])


@pytest.mark.slow
@pytest.mark.parametrize("has_since", [True, False])
async def test_forged_id_gets_no_event_from_before_the_start(kv: KV, has_since: bool) -> None:
    browser = Browser()
    early = await kv.put("x/first", b"")
    joined = await kv.put("x/secret", b"")
    since = joined if has_since else None
    await browser.read(kv.watch("x/", since=since))
    genuine = browser.last_id
    for revision in (0, early):
        forged = with_revision(genuine, revision)
        for browser.last_id in (forged, "-".join(forged.split("-")[:2])):
            await browser.read(kv.watch("x/", since=since))
    assert browser.seen == ["reset"] * 4


async def test_id_from_before_since_gives_a_reset_and_the_events_after_since(kv: KV) -> None:
    browser = Browser()
    await browser.read(kv.watch(""))
    joined = await kv.put("secret", b"")
    await kv.put("welcome", b"")
    await browser.read(kv.watch("", since=joined))
    assert browser.seen == ["reset", "welcome"]


@pytest.mark.slow
@pytest.mark.parametrize("other", ["prefix", "exact", "since"])
async def test_id_of_another_watch_does_not_rewind_a_stream(kv: KV, other: str) -> None:
    browser = Browser()
    revision = await kv.put("first", b"")
    watches = {
        "prefix": kv.watch("y"),
        "exact": kv.watch("x", exact=True),
        "since": kv.watch("x", since=revision),
    }
    await browser.read(watches[other])
    await kv.put("x/secret", b"")
    await browser.read(kv.watch("x"))
    assert browser.seen == ["reset"]


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("age", "seen"), [(299, "missed"), (-299, "missed"), (601, "reset"), (-601, "reset")]
)
async def test_signed_id_resumes_only_while_it_is_recent(
    kv: KV, age: int, seen: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A negative age stands for a host whose clock is behind."""
    browser, start = Browser(), time.time()
    monkeypatch.setattr("mosaik.web.events.time", SimpleNamespace(time=lambda: start))
    await browser.read(kv.watch(""))
    await kv.put("missed", b"")
    start += age
    await browser.read(kv.watch(""))
    assert browser.seen == [seen]


async def test_stream_without_since_resumes_on_a_worker_with_any_key_of_the_group(
    members: Members,
) -> None:
    browser = Browser()
    member = await members.start(SERVING, machine=KeyValue)
    async with (
        member.client(KeyValue()) as holder,
        member.client(KeyValue(), key=KEY.issue("web", role="read")) as web,
        member.client(KeyValue(), key=KEY.issue("other", role="write")) as other,
    ):
        await browser.read(KV(member.group).watch(""))
        for key, worker in zip("abc", (web, other, holder), strict=True):
            await KV(member.group).put(key, b"")
            await browser.read(KV(worker).watch(""))
    assert browser.seen == ["a", "b", "c"]


def test_secret_that_signs_ids_is_not_shown_with_a_key_and_differs_between_keys() -> None:
    secret = shared_secret(KEY)
    assert secret != shared_secret(GroupKey.generate())
    assert secret not in (KEY.fingerprint, KEY.lineage)
    assert secret not in KEY.issue("web", role="read").claims


class User(BaseModel):
    name: str
    password: SecretStr


class Users(Machine, name="users", events=[User]):
    @command
    def add(self, name: str) -> None:
        self.emit("added", User(name=name, password=SecretStr("hunter2")))


async def test_model_arrives_as_one_line_of_json_without_its_secret(members: Members) -> None:
    browser = Browser()
    group = (await members.start(VOLATILE, machine=Users)).group
    await group.execute(Users.add("ann\n\nevent: reset"))
    await browser.read(watch(group, type=User, since=0))
    assert browser.value == {"name": "ann\n\nevent: reset", "password": "**********"}


async def test_containers_and_text_classes_arrive_as_json(members: Members) -> None:
    class Feed(Machine, name="feed", events=[PurePosixPath]):
        @command
        def add(self) -> None:
            self.emit("added", (deque([1]), Table({"a": 2}), PurePosixPath("/b")))

    browser = Browser()
    group = (await members.start(VOLATILE, machine=Feed)).group
    await group.execute(Feed.add())
    await browser.read(watch(group, since=0))
    assert browser.value == [[1], {"a": 2}, "/b"]


async def test_event_of_another_type_gives_a_reset_and_fails_once(members: Members) -> None:
    browser = Browser()
    group = (await members.start(VOLATILE, machine=Users)).group
    await group.execute(Users.add("ann"))
    with pytest.raises(CodecError):
        await browser.read(watch(group, type=int, since=0))
    await browser.read(watch(group, type=int, since=0))
    assert browser.seen == ["reset"]
