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
    """Provide a function that opens the backend's store. All handles are closed after the test."""
    stores: list[Store] = []

    def open_() -> Store:
        store = open_storage(backend, peer=PEER, data_dir=tmp_path)
        stores.append(store)
        return store

    yield open_
    for store in stores:
        store.close()


@pytest.fixture(scope="session", params=["mariadb", "postgres", "mysql"])
def subject(request: pytest.FixtureRequest) -> Iterator[ServerUnderTest]:
    """Provide a database server for the session. Skips if there is none, unless it is required."""
    for driver in ("sqlalchemy", "psycopg", "pymysql"):
        pytest.importorskip(driver)
    from tests.storage.backends.sql.servers import KINDS, ServerUnderTest, find_or_skip

    kind = KINDS[request.param]
    made = ServerUnderTest(kind, *find_or_skip(kind))
    yield made
    made.close()


@pytest.fixture
def fresh(subject: ServerUnderTest) -> Iterator[ServerUnderTest]:
    """Provide an empty schema or database on that server."""
    made = type(subject)(subject.kind, subject.origin)
    yield made
    made.close()


@pytest.fixture
def url(subject: ServerUnderTest, tmp_path: Path) -> str:
    """Provide the URL of a store on that server for this test alone."""
    return subject.url(tmp_path)
