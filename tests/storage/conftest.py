from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from mosaik.storage import Store, open_storage
from tests.storage.stores import require
from tests.storage.support import PEER

if TYPE_CHECKING:
    from tests.storage.backends.sql.servers import ServerUnderTest

BACKENDS = ["memory", "sqlite", "lmdb", "rocksdb"]

OpenBackend = Callable[[], Store]


@pytest.fixture(params=BACKENDS)
def backend(request: pytest.FixtureRequest) -> str:
    name: str = request.param
    require(name)
    return name


@pytest.fixture(params=[name for name in BACKENDS if name != "memory"])
def durable_backend(request: pytest.FixtureRequest) -> str:
    name: str = request.param
    require(name)
    return name


@pytest.fixture
def opened(backend: str, tmp_path: Path) -> Iterator[OpenBackend]:
    """Opens the backend's store in a directory of the test; closed at the end."""
    stores: list[Store] = []

    def open_() -> Store:
        store = open_storage(backend, peer=PEER, data_dir=tmp_path)
        stores.append(store)
        return store

    yield open_
    for store in stores:
        store.close()


@pytest.fixture(scope="session", params=["mariadb", "postgres"])
def subject(request: pytest.FixtureRequest) -> Iterator[ServerUnderTest]:
    """Stores on a server, one for the whole session. Skips without one, unless it is required."""
    for driver in ("sqlalchemy", "psycopg", "pymysql"):
        pytest.importorskip(driver)
    from tests.storage.backends.sql.servers import KINDS, ServerUnderTest, find_or_skip

    kind = KINDS[request.param]
    made = ServerUnderTest(kind, *find_or_skip(kind))
    yield made
    made.close()


@pytest.fixture
def url(subject: ServerUnderTest, tmp_path: Path) -> str:
    """A store of the test's own on that server."""
    return subject.url(tmp_path)
