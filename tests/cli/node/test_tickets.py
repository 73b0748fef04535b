"""Reloading a node's ticket and issuer keys, as on SIGHUP, never replaces valid ones with invalid ones."""

import subprocess
import sys
import time
from collections.abc import AsyncIterator
from datetime import timedelta
from pathlib import Path

import pytest
from msgspec.structs import replace

from mosaik.config import GroupSection
from mosaik.discovery.node_tickets import NodeTickets
from mosaik.errors import ConfigError
from mosaik.tickets import Es256SigningKey, JwtTicketBuilder, load_verifying_key
from tests.discovery.conftest import Net, Node
from tests.storage.stores import ROOT


class Settings:
    """A node's ticket settings, which the test edits while the node runs."""

    def __init__(self, directory: Path, node: Node) -> None:
        self.directory = directory
        self.node = node
        self.old, self.new = Es256SigningKey.random(), Es256SigningKey.random()
        self.old.verifying_key().write_file(directory / "old.pub")
        self.new.verifying_key().write_file(directory / "new.pub")
        self.ticket = directory / "ticket"
        self.trust("old.pub")
        self.issue(self.old)
        self.tickets = NodeTickets(self.group)

    def trust(self, *keys: str) -> None:
        paths = tuple(str(self.directory / key) for key in keys)
        self.group = GroupSection(issuer_keys=paths, ticket_file=str(self.ticket))

    def issue(self, key: Es256SigningKey, seconds: float = 60) -> None:
        builder = JwtTicketBuilder(key).expires_in(timedelta(seconds=seconds))
        self.ticket.write_bytes(builder.build(self.node.peer).data)

    def renew(self) -> list[str]:
        return self.tickets.reload(lambda: self.group)

    @property
    def current_ticket(self) -> bytes:
        (ticket,) = self.node.discovery.me().tickets
        return ticket.data

    def is_valid(self) -> bool:
        """Return True if the node's ticket is valid under the node's own issuer keys."""
        validator, now = self.tickets.validator, time.time()
        assert validator is not None
        end = validator.validate(self.current_ticket, self.node.discovery.me(), now)
        return not end.is_expired(now)


@pytest.fixture
async def settings(tmp_path: Path) -> AsyncIterator[Settings]:
    net = Net()
    settings = Settings(tmp_path, await net.node())
    async with settings.tickets.publishing(settings.node.discovery):
        yield settings
    await net.close()


async def test_reload_rotates_issuer_keys(settings: Settings) -> None:
    settings.trust("old.pub", "new.pub")
    settings.renew()
    settings.issue(settings.new)
    settings.renew()
    assert settings.current_ticket == settings.ticket.read_bytes()
    assert settings.is_valid()
    settings.trust("new.pub")
    settings.renew()
    assert settings.is_valid()
    settings.issue(settings.old)
    settings.renew()
    assert settings.current_ticket != settings.ticket.read_bytes(), (
        "the old key is no longer accepted"
    )


@pytest.mark.parametrize("keys", [(), ("old.pub", "missing.pub")])
async def test_reload_keeps_keys_when_new_ones_are_unreadable(
    settings: Settings, keys: tuple[str, ...], caplog: pytest.LogCaptureFixture
) -> None:
    settings.trust(*keys)
    (problem,) = settings.renew()
    assert settings.is_valid()
    assert "keeping the previous issuer keys" in problem
    assert problem in caplog.text


@pytest.mark.parametrize("claim", ["issuer", "audience"])
async def test_reload_fails_for_as_long_as_a_required_claim_is_not_in_force(settings, claim):
    before = settings.group
    settings.group = replace(before, **{claim: "ops"})
    for _ in range(2):
        (problem,) = settings.renew()
        assert "keeping the previous [group] issuer and audience" in problem
    settings.group = before
    assert settings.renew() == []


@pytest.mark.parametrize("what", ["nothing", "nonsense", "expired", "wrong issuer"])
async def test_reload_keeps_valid_ticket_when_new_one_is_invalid(
    settings: Settings,
    what: str,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """For example, a shell truncated the file and the command that should fill it failed."""
    before = settings.current_ticket
    if what == "expired":
        settings.issue(settings.old, 1)
        later = time.time() + 30
        monkeypatch.setattr(time, "time", lambda: later)
    elif what == "wrong issuer":
        settings.issue(Es256SigningKey.random())
    else:
        settings.ticket.write_bytes(b"" if what == "nothing" else b"a.b.c")
    (problem,) = settings.renew()
    assert settings.current_ticket == before
    assert "keeps its old ticket" in problem
    assert problem in caplog.text


def test_key_file_with_two_keys_is_refused(tmp_path: Path) -> None:
    """Otherwise the second key would be ignored silently."""
    parts: list[bytes] = []
    for name in ("one", "two"):
        Es256SigningKey.random().verifying_key().write_file(tmp_path / name)
        parts.append((tmp_path / name).read_bytes())
    both = tmp_path / "both"
    both.write_bytes(b"".join(parts))
    both.chmod(0o644)
    with pytest.raises(ConfigError, match="the PEM text holds several keys"):
        load_verifying_key(both)
    load_verifying_key(tmp_path / "one")


@pytest.mark.slow
def test_stalled_event_reader_does_not_block_exit() -> None:
    program = (
        "from mosaik.cli.node.stdio import EventWriter\n"
        "writer = EventWriter()\n"
        "for number in range(100_000): writer.report('event', number=number)\n"
        "writer.close()\n"
    )
    node = subprocess.Popen([sys.executable, "-c", program], cwd=ROOT, stdout=subprocess.PIPE)
    assert node.stdout is not None
    assert node.wait(20) == 0
    assert node.stdout.readline() == b'{"event": "event", "number": 0}\n'
    node.stdout.close()
