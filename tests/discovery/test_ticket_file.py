"""A node follows its ticket file, and no content of that file costs it a good ticket."""

import os
import time
from collections.abc import AsyncIterator
from itertools import product
from pathlib import Path

import pytest

from mosaik import GroupKey, Network
from mosaik.cli import main
from mosaik.client.settings import _TicketReader, read_settings
from mosaik.config import Config
from mosaik.discovery import ticket_file
from mosaik.discovery.ticket_file import CLOCK_SKEW, TicketFile
from mosaik.machines import NoOp
from mosaik.primitives.peer import MAX_TICKETS_OF_CLASS
from mosaik.services.status.problems.diagnosis import own_problems
from mosaik.tickets import Jwt, JwtTicketBuilder, Ticket
from tests.platforms import needs_posix
from tests.support.fakes import FAST
from tests.support.members import Members
from tests.support.probes import replica_of
from tests.tickets.forge import ED, ES, OTHER, claims, forged
from tests.waiting import until

VALIDATOR = Jwt.with_key(ES.verifying_key())
TICKETS = JwtTicketBuilder(ES).expires_in(3600)


class Holder:
    """A node that has loaded its first ticket. The test decides when it reads the file again."""

    def __init__(self, network: Network, path: Path) -> None:
        self.peer, self.path = network.peer, path
        self.discovery = network._started().discovery
        self.first = self.issue()
        self.load(VALIDATOR)

    def load(self, validator: Jwt | None) -> None:
        self.file = TicketFile(self.discovery, validator)
        assert not self.file.load(str(self.path))

    def issue(self, builder: JwtTicketBuilder = TICKETS) -> Ticket:
        ticket = builder.claim("jti", os.urandom(8).hex()).build(self.peer)
        self.path.write_bytes(ticket.data + b"\n")
        return ticket

    async def poll(self, later: float = 0) -> set[Ticket]:
        wall_clock = time.time
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(time, "time", lambda: wall_clock() + later)
            await self.file._poll()
        return set(self.discovery.me().tickets)


@pytest.fixture
async def holder(tmp_path: Path) -> AsyncIterator[Holder]:
    async with Network("test") as network:
        yield Holder(network, tmp_path / "ticket")


async def test_new_ticket_replaces_only_that_of_the_file(holder: Holder) -> None:
    own = JwtTicketBuilder(ED).expires_in(3600).build(holder.peer)
    holder.discovery.add_ticket(own)
    new = holder.issue()
    assert await holder.poll() == {own, new}


async def test_bad_file_is_reported_and_displaces_nothing(holder: Holder) -> None:
    whole = holder.issue().data
    expired = TICKETS.build(holder.peer, now=5000).data
    for content in (b"", whole[:50], whole[:-2], whole * 99, expired, TICKETS.build(OTHER).data):
        holder.path.write_bytes(content)
        assert await holder.poll() == {holder.first}
        assert not holder.file.problem, "the write may not have finished"
        assert await holder.poll() == {holder.first}
        assert "keeps its old ticket" in holder.file.problem
        holder.path.write_bytes(holder.first.data)
        await holder.poll()


async def test_bad_file_is_recognized_by_a_validator_in_code(holder: Holder) -> None:
    holder.load(None)
    holder.discovery.validators = lambda: [VALIDATOR, Jwt.with_key(ED.verifying_key())]
    await test_bad_file_is_reported_and_displaces_nothing(holder)
    await test_new_ticket_replaces_only_that_of_the_file(holder)


async def test_ticket_that_cannot_be_verified_displaces_nothing(holder: Holder) -> None:
    holder.load(None)
    new = holder.issue()
    assert await holder.poll() == {holder.first, new}


async def test_early_ticket_overlaps_until_it_has_begun_on_every_clock(holder: Holder) -> None:
    new = holder.issue(TICKETS.not_before(time.time() + 100))
    assert await holder.poll() == {holder.first, new}
    assert await holder.poll(later=101) == {holder.first, new}
    assert await holder.poll(later=101 + CLOCK_SKEW) == {new}


async def test_early_tickets_leave_room_for_a_valid_one(holder: Holder) -> None:
    holder.discovery.validators = lambda: [VALIDATOR]
    for number in range(MAX_TICKETS_OF_CLASS + 1):
        holder.issue(TICKETS.not_before(time.time() + 1000 + number))
        assert holder.first in await holder.poll()
    new = holder.issue(TICKETS.expires_in(600))
    assert await holder.poll() == {new}


async def test_rejected_ticket_is_used_once_its_key_is_known(holder: Holder) -> None:
    validator = Jwt.key_set("issuer", ES.verifying_key())
    holder.load(validator)
    new = holder.issue(JwtTicketBuilder(ED).expires_in(3600))
    assert await holder.poll() == {holder.first}
    validator.replace_keys(ED.verifying_key())
    assert await holder.poll() == {new}


async def test_foreign_content_stays_on_the_host_and_is_not_quoted(holder: Holder) -> None:
    holder.discovery.remove_tickets_of(Jwt.class_)
    foreign = [TICKETS.build(OTHER), JwtTicketBuilder(ED).expires_in(3600).build(OTHER)]
    for validator, content in product(
        [VALIDATOR, None], [*(it.data for it in foreign), b"hunter2"]
    ):
        holder.path.write_bytes(content)
        holder.file = TicketFile(holder.discovery, validator)
        (problem,) = holder.file.load(str(holder.path)) or [""]
        assert await holder.poll() == set()
        assert "the file holds" in problem
        assert not any(each in problem for each in (OTHER.short, content[:7].decode()))


async def test_log_gives_the_reason_for_a_refusal_once_and_without_the_token(
    holder: Holder, caplog: pytest.LogCaptureFixture
) -> None:
    own, fixed = holder.peer.hex(), VALIDATOR.require_subject("fleet")
    for validator, content, reason in (
        (VALIDATOR, b"", "it is empty"),
        (VALIDATOR, forged(ES, claims(sub=own, exp="soon")), "got `str` - at `$.exp`"),
        (VALIDATOR, forged(ES, claims(sub=own), crit=["x"]), "an unsupported extension"),
        (VALIDATOR, forged(ES, claims(sub=None)), "without the claim sub"),
        (VALIDATOR, forged(ES, claims(sub=own), alg="x" * 600), "no configured key uses"),
        (fixed, forged(ES, claims(sub="fleet", exp=5)), "expired at 1970"),
        (None, forged(ES, claims(sub=own, exp=5)), "expired at 1970"),
    ):
        caplog.clear()
        holder.path.write_bytes(content)
        holder.file = TicketFile(holder.discovery, validator)
        holder.file.load(str(holder.path))
        for _ in range(3):
            await holder.poll()
        (line,) = caplog.messages
        assert reason in line
        assert len(line.replace(str(holder.path), "")) < 400
        assert not any(part and part.decode() in line for part in content.split(b"."))


async def test_token_with_a_fixed_subject_is_published_once_a_validator_will_accept_it(
    holder: Holder,
) -> None:
    holder.discovery.remove_tickets_of(Jwt.class_)
    early = TICKETS.not_before(time.time() + 100).build(OTHER)
    holder.path.write_bytes(early.data)
    holder.file = TicketFile(holder.discovery, None)
    assert holder.file.load(str(holder.path))
    holder.discovery.validators = lambda: [VALIDATOR.require_subject(OTHER.hex())]
    assert await holder.poll() == {early}
    assert not holder.file.problem


async def test_own_token_that_is_rejected_is_published_so_that_peers_say_why(
    holder: Holder,
) -> None:
    holder.discovery.remove_tickets_of(Jwt.class_)
    rejected = holder.issue(JwtTicketBuilder(ED).expires_in(3600))
    assert TicketFile(holder.discovery, VALIDATOR).load(str(holder.path))
    assert holder.discovery.me().tickets == (rejected,)


async def test_subject_in_upper_case_is_named_as_the_reason(holder: Holder) -> None:
    holder.path.write_bytes(forged(ES, payload=claims(sub=holder.peer.hex().upper())))
    (problem,) = holder.file.load(str(holder.path))
    assert "must be in lower case" in problem
    read = _TicketReader(str(holder.path), holder.peer.hex())
    assert read() == []
    assert "must be in lower case" in read.withheld


async def test_client_withholds_foreign_content(holder: Holder) -> None:
    read = _TicketReader(str(holder.path), holder.peer.hex())
    for content in (holder.first.data, TICKETS.build(OTHER).data, b"hunter2"):
        holder.path.write_bytes(content)
        assert read() == [holder.first]


@pytest.mark.parametrize("section", ["[clients]\nidentity_file = 'identity'", ""])
def test_configured_client_without_issuer_keys_withholds_a_foreign_token(
    section: str, tmp_path: Path
) -> None:
    GroupKey.generate().write_file(tmp_path / "key")
    assert main(["key", "generate", str(tmp_path / "identity"), "--kind", "identity"]) == 0
    (tmp_path / "token").write_bytes(TICKETS.build(OTHER).data)
    (tmp_path / "mosaik.toml").write_text(
        f"[network]\nname = 'test'\n[group]\nkey_file = 'key'\n{section}\nticket_file = 'token'\n"
    )
    assert read_settings(Config.load(tmp_path / "mosaik.toml", environ={}))["tickets"]() == []


async def test_slow_read_does_not_undo_a_reload(holder: Holder) -> None:
    async def overtaken_by_a_reload(*_: object) -> Ticket:
        holder.file.load(str(holder.path))
        return holder.first

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ticket_file, "run_io", overtaken_by_a_reload)
        new = holder.issue()
        assert await holder.poll() == {new}


async def test_client_presents_its_good_ticket_beside_a_bad_file(holder: Holder) -> None:
    read = _TicketReader(str(holder.path))
    assert read() == [holder.first]
    early = holder.issue(TICKETS.not_before(time.time() + 100))
    assert set(read()) == {holder.first, early}
    for size in range(4):
        holder.path.write_bytes(early.data[:size])
        assert holder.first in read()
    holder.path.unlink()
    assert set(read()) == {holder.first, early}
    for number in range(4):
        holder.issue(TICKETS.issuer(f"wrong-{number}"))
        assert holder.first in read()
    assert len(read()) == 3


@needs_posix("symbolic links")
async def test_node_follows_a_mounted_secret_and_reports_its_loss(
    members: Members,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def mount(version: str) -> None:
        ticket = TICKETS.claim("jti", version).build(network.peer)
        (tmp_path / version).mkdir()
        (tmp_path / version / "ticket").write_bytes(ticket.data)
        (tmp_path / "..new").symlink_to(version)
        (tmp_path / "..new").replace(tmp_path / "..data")
        await until(lambda: network.discovery().me().tickets == (ticket,))

    monkeypatch.setattr(ticket_file, "READ_INTERVAL", 0.05)
    ES.verifying_key().write_file(tmp_path / "issuer.pub")
    (tmp_path / "ticket").symlink_to("..data/ticket")
    (tmp_path / "mosaik.toml").write_text(
        '[network]\nname = "test"\n[group]\nissuer_keys = ["issuer.pub"]\nticket_file = "ticket"\n'
    )
    async with Network.from_config(tmp_path / "mosaik.toml") as network:
        await mount("1")
        await mount("2")
        member = await members.start(host=network, machine=NoOp, storage=None, consensus=FAST)
        group = member.group
        running = replica_of(group)
        (tmp_path / "..data").unlink()
        await until(lambda: running.node.has_bad_ticket_file)
        report = await group.inspect()
        (problem,) = [each for each in report.problems if each.code == "ticket_not_loaded"]
        assert report.online
        assert running.view is not None
        assert problem not in own_problems(running, running.view), "peers are told these"
        await mount("3")
        assert problem not in (await group.inspect()).problems
    assert caplog.text.count("keeps its old ticket") == 1
