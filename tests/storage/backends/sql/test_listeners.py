"""An application's listener on all engines of SQLAlchemy."""

from typing import Any

import pytest

from mosaik.errors import StorageUnavailable
from mosaik.storage import open_storage
from tests.storage.support import PEER

sqlalchemy = pytest.importorskip("sqlalchemy")


def set_pragma(connection: Any, _: object) -> None:
    connection.cursor().execute("PRAGMA foreign_keys=ON")


def add_function(connection: Any, _: object) -> None:
    connection.create_function("length", 1, len)


@pytest.mark.slow_variants
@pytest.mark.parametrize("listener", [set_pragma, add_function])
def test_listener_that_fails_on_a_server_is_named(url: str, listener: Any) -> None:
    sqlalchemy.event.listen(sqlalchemy.Engine, "connect", listener)
    try:
        with pytest.raises(StorageUnavailable, match=f"listener {listener.__name__}.*own engine"):
            open_storage(url, peer=PEER)
    finally:
        sqlalchemy.event.remove(sqlalchemy.Engine, "connect", listener)
