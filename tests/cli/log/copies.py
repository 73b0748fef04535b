"""The servers that a log is copied to, and the content that a copy must keep."""

from contextlib import closing
from typing import Any

import pytest

from mosaik.storage import GroupLog, open_existing
from mosaik.storage.backup.format import LogHeader, read_header
from tests.admin.logs import IDENTITY

Capsys = pytest.CaptureFixture[str]
SERVERS = ["postgres", "mariadb"]


def content(url: str) -> tuple[LogHeader, list[bytes]]:
    with closing(open_existing(url)) as store:
        log: GroupLog[Any] = store.log(IDENTITY)
        return read_header(IDENTITY, log), [each.sealed for each in log.get_range(0, 9999)]
