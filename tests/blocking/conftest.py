"""A node of one `KeyValue` group on mosaik's thread, and clients that reach it over TLS."""

from collections.abc import Iterator
from typing import Any

import pytest

from mosaik.blocking import Client, Network, loop
from mosaik.machines import KeyValue
from tests.blocking.support import KEY, join


@pytest.fixture(scope="module")
def network() -> Iterator[Network]:
    # Use a thread that ends with the module, so that it cannot affect other tests.
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(loop, "_current", loop.LoopThread())
        with Network("test") as network, join(network, KEY, KeyValue()):
            yield network
        loop.current().stop()


@pytest.fixture
def client(network: Network) -> Iterator[Client[Any, Any, Any]]:
    with Client("test", bootstrap=network.addresses, key=KEY, machine=KeyValue()) as client:
        yield client
