"""The backend fixtures of the storage tests, for the tests of the offline tools."""

from tests.storage.conftest import backend, durable_backend, opened

__all__ = ["backend", "durable_backend", "opened"]
