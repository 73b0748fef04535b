"""The offline tools reach asynchronous stores from blocking code."""

from mosaik import EncryptionKey
from mosaik.admin.snapshots import run_blocking
from mosaik.primitives.encryption import Keys, keys_in_use, using_keys


async def test_run_blocking_keeps_the_encryption_keys_within_an_event_loop() -> None:
    async def read_keys() -> Keys:
        return keys_in_use().keys

    with using_keys(keys := (EncryptionKey.generate(),)):
        assert run_blocking(read_keys) == keys
