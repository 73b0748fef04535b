"""The dashboard in a real Chromium."""

import asyncio
import re
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pytest
import pytest_asyncio
from playwright.async_api import Browser, ConsoleMessage, Page, expect
from starlette.applications import Starlette
from starlette.routing import Mount

from bench.browser import chromium, find_chromium
from bench.groups.on_mosaik import enable_monitoring, monitoring_url
from mosaik import CommandFailed, Machine, Network, Rejected, command
from mosaik.errors import StorageUnavailable
from mosaik.machines import Map, string_map
from mosaik.monitoring.server import MonitoringServer
from mosaik.services.status import build
from mosaik.services.status.problems.catalog import problem
from mosaik.testing import Cluster
from mosaik.transport.address import HostPort
from tests.groups.upgrades.releases import backfill, release
from tests.monitoring.endpoint import (
    ALONE,
    MONITORED,
    WAITING,
    Vault,
    configured_node,
    new_group_on,
)
from tests.replica.snapshots.sole_voter import QUICK
from tests.services.operations.post_office import Office
from tests.storage.snapshots.s3_server import KEY_ID, s3_url, serve_s3
from tests.support.fakes import FakeStore
from tests.support.members import Members, Settings
from tests.support.probes import replica_of

pytestmark = [
    pytest.mark.slow,
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.skipif(find_chromium() is None, reason="Chromium is not installed"),
]
expect.set_options(timeout=30_000)

LONG_NAME = "reconcile_outstanding_customer_balances_"


class Ledger(Machine, name="ledger"):
    outstanding_customer_balances_by_account: dict[str, int] = {}

    @command
    def reconcile_outstanding_customer_balances_(self, parts: int) -> None:
        if parts < 0:
            raise Rejected("the number of parts is negative")
        self.outstanding_customer_balances_by_account["a"] = 100 // parts


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def browser() -> AsyncIterator[Browser]:
    async with chromium() as browser:
        yield browser


@pytest_asyncio.fixture(loop_scope="module")
async def page(browser: Browser) -> AsyncIterator[Page]:
    """A page that must raise no error, break no content policy, and request only its own origin."""
    errors: list[str] = []
    origins: set[str] = set()

    def on_console(message: ConsoleMessage) -> None:
        if not re.match(r"Failed to load resource: (net::ERR_|.* 503)", message.text):
            errors.append(message.text)

    async with await browser.new_page() as page:
        page.on("console", on_console)
        page.on("pageerror", lambda error: errors.append(str(error)))
        page.on("request", lambda request: origins.add(urlsplit(request.url).netloc))
        yield page
        assert errors == []
        assert origins == {urlsplit(page.url).netloc}


@pytest_asyncio.fixture(loop_scope="module")
async def members(tmp_path: Path) -> AsyncIterator[Members]:
    """Members that serve the dashboard, on the browser's event loop."""
    settings = MONITORED | Settings(network={"monitoring": "127.0.0.1:0"}, consensus=QUICK)
    async with Members(tmp_path) as members:
        members.defaults.update(settings)
        yield members


async def test_page_shows_a_killed_leader_a_lost_quorum_and_its_own_node_stopping(
    page: Page, tmp_path: Path
) -> None:
    # No bond times out, so only the closed connection can reveal the killed leader.
    consensus = {"bootstrap_delay": 0.3, "max_missed_heartbeats": 1000}
    async with enable_monitoring(Cluster(tmp_path, storage="lmdb", consensus=consensus)) as cluster:
        await cluster.wait_online()
        leader = await cluster.leader()
        shown, other = (node for node in cluster if node is not leader)
        await page.goto(monitoring_url(shown))
        health = page.get_by_role("status")
        row = page.get_by_role("row").filter(has_text=leader.peer.short)
        await expect(health).to_contain_text("stays available if 1 of them fails")
        await expect(row).to_contain_text(re.compile(f"Leader.*Connected.*{leader.address}"))

        await leader.kill()
        await expect(row).to_contain_text("Unreachable")
        await expect(health).to_contain_text(f"mosaik member remove {leader.peer.short}")
        successor = await cluster.leader()
        elected = (
            rf"{successor.peer.short}\)?( \(.+\))? is the leader in term {successor.leader_term}"
        )
        await expect(page.locator("#timeline")).to_contain_text(re.compile(elected))

        await other.kill()
        await expect(health).to_contain_text("The group has no quorum")
        await expect(page).to_have_title(re.compile("^Critical"))

        await shown.kill()
        await expect(health).to_contain_text(f"This node ({shown.peer.short}) stopped answering")
        await shown.start()
        await expect(health).to_contain_text("The group has no quorum")


async def test_member_that_the_others_call_unhealthy_is_not_green_on_its_own_page(
    members: Members, page: Page
) -> None:
    _, unhealthy, _ = await members.form(3, consensus={})
    replica_of(unhealthy.group).snapshots.last_error = "OSError"
    await page.goto(f"http://{unhealthy.network.monitoring_address}/")
    for member in members:
        row = page.get_by_role("row").filter(has_text=member.peer.short)
        await expect(row).to_contain_text("Unhealthy" if member is unhealthy else "Connected")


async def test_page_shows_the_sizes_of_attributes_and_no_values(
    members: Members, page: Page
) -> None:
    member = await members.start(machine=Vault)
    await member.group.execute_many([Vault.store(f"secret{n}", 1000) for n in range(30)])
    await page.goto(f"http://{member.network.monitoring_address}/")
    await expect(page.get_by_role("region", name="State")).to_contain_text("items30 rows, about")
    assert "secret" not in await page.content()


async def test_page_counts_tasks(members: Members, page: Page) -> None:
    member = await members.start(machine=Office)
    await member.group.execute(Office.post("later", after=3600))
    await page.goto(f"http://{member.network.monitoring_address}/")
    await expect(page.get_by_role("region", name="Tasks")).to_contain_text(
        "Waiting1Running0Failed0"
    )


async def test_page_shows_how_far_a_backfill_has_come(members: Members, page: Page) -> None:
    shop = release(backfill("1 / (row.cents - 40)"))
    member = await members.start(machine=shop)
    await member.group.execute(shop.run("for it in range(100): self.orders[str(it)] = Order(it)"))
    await member.group.execute(shop.run("self.context.start(Shop.each(), key='k')"))
    await page.goto(f"http://{member.network.monitoring_address}/")
    await expect(page.get_by_role("region", name="Work on all rows")).to_contain_text(
        "Backfill each 40 of 100 rowsStopped"
    )
    assert "'40'" not in await page.content()


async def test_charts_and_log_extent_follow_the_commands(members: Members, page: Page) -> None:
    member = await members.start(machine=string_map, storage=None, consensus=ALONE)

    async def load() -> None:
        while True:
            await asyncio.gather(member.group.execute(Map.Insert("a", "b")), asyncio.sleep(0.02))

    await page.goto(f"http://{member.network.monitoring_address}/")
    loading = asyncio.create_task(load())
    try:
        await expect(page.locator("#throughput")).to_contain_text(re.compile(r"Log entries[1-9]"))
        await expect(page.locator("#commands")).to_contain_text(re.compile(r"[1-9][\d.]* per s"))
        await expect(page.locator("#commands-note")).to_contain_text("version 1 is in force")
        await expect(page.locator("#latency")).to_contain_text(re.compile(r"Commit[\d.]+ .?s"))
    finally:
        loading.cancel()
    await member.group.execute(Map.Insert("a", "b"))
    await expect(page.locator("#log")).to_contain_text(f"1 to {member.group.applied:,} ")

    await page.set_viewport_size({"width": 320, "height": 640})
    assert await page.evaluate("document.documentElement.scrollWidth") == 320
    light = await page.evaluate("getComputedStyle(document.body).backgroundColor")
    await page.emulate_media(color_scheme="dark")
    await expect(page.locator("body")).not_to_have_css("background-color", light)


async def test_mounted_page_shows_names_as_text_and_selects_among_groups(
    members: Members, page: Page
) -> None:
    async with Network("<i>markup</i>") as network:
        app = Starlette(routes=[Mount("/ops/raft", network.monitoring_app())])
        server = await MonitoringServer.start(app, HostPort("127.0.0.1", 0))
        try:
            await page.goto(f"http://{server.address}/ops/raft")
            health, links = page.get_by_role("status"), page.locator("#groups").get_by_role("link")
            await expect(health).to_contain_text("This node has joined no group")
            await expect(page.get_by_role("banner")).to_contain_text("<i>markup</i>")
            for consensus in (ALONE, WAITING):
                await members.join(new_group_on(network, consensus=consensus))
            online, waiting = members.groups
            await expect(health).to_contain_text("1 other group has a problem")
            await expect(links).to_contain_text([waiting.id.short, online.id.short])
            await page.get_by_role("searchbox").fill(waiting.id.short)
            await expect(links).to_have_count(1)
            await links.press("Enter")
            await expect(health).to_contain_text("waiting to bootstrap")
        finally:
            await server.close()


async def test_history_derives_rates_and_percentiles_and_leaves_a_gap_for_old_entries(
    page: Page,
) -> None:
    def report(
        time: float,
        applied: int,
        counts: list[int],
        *,
        started: float = 0,
        online: bool = True,
        lag: int | None = 0,
    ) -> list[object]:
        counters = {"entries_applied": applied, "proposals_rejected": 0, "proposals_unknown": 0}
        histograms = {
            f"{name}_latency": {"bounds": [1, 3], "counts": counts}
            for name in ("commit", "sync", "apply")
        }
        activity = {"counters": counters, "commands": {}, **histograms}
        leader = {"is_leader": True, "applied": None if lag is None else applied + lag}
        group = {"group": "a", "time": time, "online": online, "applied": applied}
        return [group | {"members": [leader], "activity": activity}, started]

    reports = [
        report(0, 100, [500, 0, 0]),
        report(2, 300, [598, 2, 0]),
        report(3, 300, [598, 2, 0]),
        report(4, 0, [0, 0, 0]),
        report(5, 7, [0, 0, 1]),
        # The node restarts between two polls, and replays its log.
        report(6, 50, [0, 0, 0], started=5.5, online=False),
        report(7, 9000, [0, 0, 0], started=5.5),
        report(8, 9005, [0, 0, 0], started=5.5),
        # The node is stopped for 10 s. It answers before it hears from its leader, and then catches up.
        report(18, 9105, [0, 0, 0], started=5.5, lag=None),
        report(19, 9600, [0, 0, 0], started=5.5, lag=505),
        report(20, 10200, [0, 0, 0], started=5.5, lag=5),
        # Neither a steady lag nor a burst of the whole group leaves a gap.
        report(21, 10250, [0, 0, 0], started=5.5, lag=300),
        report(22, 10350, [0, 0, 0], started=5.5, lag=300),
        report(23, 11350, [0, 0, 0], started=5.5, lag=300),
    ]
    gap = [None, None]
    points = [[100, 2], [0, None], gap, [7, 3], gap, gap, [5, None]]
    points += [[10, None], gap, gap, [50, None], [100, None], [1000, None]]
    script = """async (reports) => {
        const history = new (await import("./dashboard/history.js")).History();
        reports.forEach((report) => history.add(...report));
        return history.points.map((point) => [point.applied ?? null, point.commit ?? null]);
    }"""
    async with Network("test", monitoring="127.0.0.1:0") as network:
        await page.goto(f"http://{network.monitoring_address}/")
        assert await page.evaluate(script, reports) == points


async def test_dashboard_lists_streams_with_their_counts_and_errors(page: Page) -> None:
    async with Network("test", monitoring="127.0.0.1:0") as network:
        streams = network.streams()
        async with (
            streams.produce(int, name="numbers", public=True) as producer,
            streams.consume(int, name="numbers", public=True),
            streams.consume(str, name="numbers", public=True),
        ):
            await producer.send(1)
            await page.goto(f"http://{network.monitoring_address}/")
            await expect(page.locator("#streams")).to_contain_text("1 consumer, 1 sent, 0 missed")
            await expect(page.locator("#streams")).to_contain_text("item type differs")


async def test_follower_shows_the_failing_command_of_a_group_that_is_not_selected(
    members: Members, page: Page
) -> None:
    leader, follower, _ = await members.form(3, machine=Ledger, consensus={})
    other = await members.start(new_group_on(follower.network, consensus={"bootstrap_expect": 1}))
    await page.goto(f"http://{follower.network.monitoring_address}/#{other.group.id.hex()}")
    health = page.get_by_role("status")
    await expect(health).to_contain_text("All 2 groups are healthy")

    async def send(parts: int, error: type[Exception]) -> None:
        with pytest.raises(error):
            await leader.group.execute(getattr(Ledger, LONG_NAME)(parts))

    for _ in range(3):
        await send(0, CommandFailed)
    await expect(health).to_contain_text("1 other group has a problem")
    link = page.get_by_role("link").filter(has_text=leader.group.id.short)
    await expect(link).to_contain_text("warning")
    await link.click()
    (reported,) = (await leader.group.inspect()).problems
    await expect(health).to_contain_text(reported.message.replace("`", ""))
    await expect(page.get_by_text("only the leader measures commits")).to_be_visible()

    await send(0, CommandFailed)
    await send(-1, Rejected)
    await expect(page.locator("#throughput dt")).to_have_text(["Log entries", "Failed", "Rejected"])


async def test_long_names_wrap_on_a_phone(members: Members, page: Page) -> None:
    member = await members.start(machine=Ledger)
    await member.group.execute(getattr(Ledger, LONG_NAME)(1))
    await page.set_viewport_size({"width": 390, "height": 800})
    async with member.network.streams().produce(int, name=LONG_NAME, public=True):
        await page.goto(f"http://{member.network.monitoring_address}/")
        for card in ("Commands", "State", "Streams"):
            row = page.get_by_role("region", name=card).locator("dl div", has_text="outstanding")
            box = await row.locator("dd").bounding_box()
            assert box is not None
            assert 100 < box["width"] < 390 - box["x"], card
        assert await page.evaluate("document.documentElement.scrollWidth") == 390


@pytest.mark.parametrize("names", [["default"], ["orders", "default"]], ids="+".join)
async def test_fragment_default_selects_the_group_of_the_section_group(
    page: Page, tmp_path: Path, names: list[str]
) -> None:
    async with configured_node(tmp_path, *names) as (network, groups):
        await page.goto(f"http://{network.monitoring_address}/#default")
        await expect(page.locator("#members-note")).to_contain_text(groups["default"].id.short)
        await expect(page.locator("#groups [aria-current]")).to_contain_text("default")
        await expect(page.locator("#group")).to_be_visible()


async def test_list_shows_the_whole_name_of_each_group(page: Page, tmp_path: Path) -> None:
    names = [*(f"orders-eu-west-1-shard-0{number}" for number in (1, 2, 3)), "w" * 64]
    async with configured_node(tmp_path, *names) as (network, _):
        await page.goto(f"http://{network.monitoring_address}/")
        for width in (1280, 390):
            await page.set_viewport_size({"width": width, "height": 800})
            for name in names:
                label = page.locator("#groups").get_by_text(name)
                await expect(label).to_be_in_viewport(ratio=1)
                assert await label.evaluate("it => it.scrollWidth <= it.clientWidth"), (width, name)
            assert await page.evaluate("document.documentElement.scrollWidth") == width


async def test_stale_page_shows_figures_only_under_the_url_of_their_group(
    page: Page, tmp_path: Path
) -> None:
    figures, current = page.locator("#group"), page.locator("#groups [aria-current]")
    async with configured_node(tmp_path, "users", "orders") as (network, groups):
        await page.goto(f"http://{network.monitoring_address}/")
        await expect(figures).to_contain_text(groups["users"].id.short)
    await expect(page.get_by_role("status")).to_contain_text("stopped answering")
    await expect(figures).to_be_visible()

    await page.get_by_role("link", name="orders").click()
    await expect(current).to_contain_text("orders")
    await expect(figures).to_be_hidden()
    await page.get_by_role("link", name="users").click()
    await expect(figures).to_be_visible()
    await page.evaluate("location.hash = 'orders'")
    await expect(figures).to_be_hidden()


@pytest.fixture
def endpoint(tmp_path: Path) -> Iterator[str]:
    """An S3 server. Name it before `page`, which fails if the test is skipped without a request."""
    (tmp_path / "s3" / "bucket").mkdir(parents=True)
    with serve_s3(tmp_path / "s3") as endpoint:
        yield endpoint


async def test_backup_card_shows_the_recovery_point_on_s3_and_no_key(
    endpoint: str, members: Members, page: Page, tmp_path: Path
) -> None:
    url = s3_url(endpoint, "bucket/shop")
    member = await members.start(
        machine=Vault, storage="sqlite", directory=tmp_path / "data", backup=url
    )
    await member.group.execute(Vault.store("a", 10))
    await page.goto(f"http://{member.network.monitoring_address}/")
    card = page.get_by_role("region", name="Backup")
    await expect(card).to_contain_text(f"Recovery pointIndex {member.group.applied} at")
    await expect(card).to_contain_text(re.compile("Locations3://.*bucket/shop.*Restorable"))
    await expect(card.locator("dl")).to_have_css("padding-left", "16px")
    assert not re.search(f"{KEY_ID}|secret", await page.content())
    await member.stop()


async def test_list_has_every_group_and_keeps_the_focus_when_it_is_sorted_again(
    members: Members, page: Page, tmp_path: Path
) -> None:
    first = await members.start(storage=FakeStore, directory=tmp_path)
    for _ in range(15):
        await members.start(new_group_on(first.network, storage=FakeStore))
    failing = members[-1]
    await page.goto(f"http://{first.network.monitoring_address}/#0123456789")
    health, links = page.get_by_role("status"), page.locator("#groups").get_by_role("link")
    await expect(health).to_contain_text("This node does not run that group")
    await expect(page.locator("#group")).to_be_hidden()
    await expect(links).to_contain_text([each.id.short for each in members.groups])
    await expect(links.first.get_by_title("Counter")).to_be_visible()

    await links.nth(3).focus()
    failing.storage.refuse_open = StorageUnavailable("the disk is gone")
    failing.storage.fail = lambda _: failing.storage.refuse_open
    pending = failing.group.execute(Map.Insert("a", "b"))
    await expect(links.first).to_contain_text(failing.group.id.short)
    await page.keyboard.press("Enter")
    await expect(page.locator("#members-note")).to_contain_text(members[3].group.id.short)

    await links.first.click()
    await expect(page.get_by_role("row").last).to_contain_text("Store unavailable")
    pending.cancel()


async def test_page_shows_every_problem_of_a_group(
    members: Members, page: Page, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = await members.start()
    found = tuple(problem("task_unknown", name=f"task_{number}") for number in range(5))
    monkeypatch.setattr(build, "find_problems", lambda *_: found)
    await page.goto(f"http://{member.network.monitoring_address}/")
    await expect(page.locator(".notice")).to_contain_text([f"task_{n}" for n in range(5)])
