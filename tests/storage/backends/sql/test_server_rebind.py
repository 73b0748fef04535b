"""`mosaik log rebind` works with a database URL that all nodes share."""

from pathlib import Path

import pytest

pytest.importorskip("sqlalchemy")

from tests.cli.log.stopped_node import StoppedNode
from tests.storage.backends.sql.servers import ServerUnderTest


@pytest.mark.slow
def test_rebind_finds_the_store_without_a_store_option(
    subject: ServerUnderTest, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    node = StoppedNode(tmp_path, subject.base)
    assert node.rebind() == 0
    assert "heartbeat_interval: 0.5 s -> 0.25 s" in capsys.readouterr().out
