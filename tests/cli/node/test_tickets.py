"""SIGHUP at a node: its keys and its ticket are exchanged, and never for worse."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import AsyncIterator
from datetime import timedelta
from pathlib import Path

import pytest

from mosaik.config import GroupSection
from mosaik.discovery.node_tickets import NodeTickets
from mosaik.errors import ConfigError
from mosaik.tickets import Es256SigningKey, JwtTicketBuilder, load_verifying_key
from tests.discovery.conftest import Net, Node
from tests.storage.stores import ROOT


class Settings:
    """A node's settings, which somebody edits while it runs."""

    def __init__(self, directory: Path, node: Node) -> None:
        self.directory = directory
        self.node = node
        self.old, self.new = Es256SigningKey.random(), Es256SigningKey.random()
        self.old.verifying_key().write_file(directory / "old.pub")
        self.new.verifying_key().write_file(directory / "new.pub")
        self.ticket = directory / "ticket"
        self.names("old.pub")
        self.give(self.old)
        self.tickets = NodeTickets(self.group)
        self.tickets.publish(node.discovery)

    def names(self, *keys: str) -> None:
        paths = tuple(str(self.directory / key) for key in keys)
        self.group = GroupSection(issuer_keys=paths, ticket_file=str(self.ticket))

    def give(self, key: Es256SigningKey, seconds: float = 60) -> None:
        builder = JwtTicketBuilder(key).expires_in(timedelta(seconds=seconds))
        self.ticket.write_bytes(builder.build(self.node.peer).data)

    def renew(self) -> None:
        self.tickets.reload(self.node.discovery, lambda: self.group)

    @property
    def shown(self) -> bytes:
        (ticket,) = self.node.discovery.me().tickets
        return ticket.data

    def counts(self) -> bool:
        """Whether the node's ticket counts by the node's own keys."""
        return not self.tickets._rejection_reason(self.shown, self.node.discovery.me())


@pytest.fixture
async def settings(tmp_path: Path) -> AsyncIterator[Settings]:
    net = Net()
    yield Settings(tmp_path, await net.node())
    await net.close()


async def test_keys_are_exchanged_by_the_settings(settings: Settings) -> None:
    settings.names("old.pub", "new.pub")
    settings.renew()
    settings.give(settings.new)
    settings.renew()
    assert settings.shown == settings.ticket.read_bytes()
    assert settings.counts()
    settings.names("new.pub")
    settings.renew()
    assert settings.counts()
    settings.give(settings.old)
    settings.renew()
    assert settings.shown != settings.ticket.read_bytes(), "the old key does not count any more"


@pytest.mark.parametrize("keys", [(), ("old.pub", "missing.pub")])
async def test_keys_that_cannot_be_read_change_nothing(
    settings: Settings, keys: tuple[str, ...], caplog: pytest.LogCaptureFixture
) -> None:
    settings.names(*keys)
    settings.renew()
    assert settings.counts()
    assert "the issuer's keys stay what they were" in caplog.text


@pytest.mark.parametrize("what", ["nothing", "nonsense", "expired", "a stranger's"])
async def test_a_ticket_that_counts_stays(
    settings: Settings,
    what: str,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A shell has emptied the file before the command that fills it has failed."""
    before = settings.shown
    if what == "expired":
        settings.give(settings.old, 1)
        later = time.time() + 30
        monkeypatch.setattr(time, "time", lambda: later)
    elif what == "a stranger's":
        settings.give(Es256SigningKey.random())
    else:
        settings.ticket.write_bytes(b"" if what == "nothing" else b"a.b.c")
    settings.renew()
    assert settings.shown == before
    assert "goes on with its old ticket" in caplog.text


def test_one_file_holds_one_key(tmp_path: Path) -> None:
    """The second would be passed over, and nobody would know."""
    parts: list[bytes] = []
    for name in ("one", "two"):
        Es256SigningKey.random().verifying_key().write_file(tmp_path / name)
        parts.append((tmp_path / name).read_bytes())
    both = tmp_path / "both"
    both.write_bytes(b"".join(parts))
    both.chmod(0o644)
    with pytest.raises(ConfigError, match="several keys in one PEM text"):
        load_verifying_key(both)
    load_verifying_key(tmp_path / "one")


@pytest.mark.slow
def test_a_reader_that_reads_no_more_keeps_no_node_from_ending() -> None:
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
