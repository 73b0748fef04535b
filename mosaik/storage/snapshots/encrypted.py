"""`EncryptedSnapshotStore`: the layer that encrypts the objects of any snapshot store.

The object ``NAME`` is stored as ``encrypted-NAME.KEY_ID``, as a stream (`mosaik.primitives.encryption`) that
is bound to ``NAME``. Callers see only plaintext, so nodes with different keys exchange snapshots as usual.
Objects that are not encrypted, or have a key that is not given, are never read or deleted.
"""

from collections.abc import AsyncGenerator, AsyncIterable
from contextlib import aclosing, suppress
from functools import partial
from typing import Final

from mosaik._util.loops import run_in_thread
from mosaik.errors import InvalidSnapshot
from mosaik.primitives.encryption import (
    BLOCK_SIZE,
    OVERHEAD,
    EncryptionKey,
    Keys,
    block_context,
    encrypt_stream,
    in_blocks,
    require_key,
)
from mosaik.storage.snapshots.contract import SnapshotStore

ENCRYPTED_PREFIX: Final = "encrypted-"


def _stored_name(name: str, key: EncryptionKey) -> str:
    return f"{ENCRYPTED_PREFIX}{name}.{key.id}"


async def stored_names(store: SnapshotStore, prefix: str) -> list[str]:
    """Return the stored names of all objects with this prefix, encrypted with any key or unencrypted."""
    return [*await store.names(prefix), *await store.names(ENCRYPTED_PREFIX + prefix)]


class EncryptedSnapshotStore:
    """A `SnapshotStore` that encrypts objects and keeps them in another store. Closing it closes both."""

    def __init__(self, inner: SnapshotStore, keys: Keys) -> None:
        self.inner: Final = inner
        self.url: Final = inner.url
        self.durable: Final = inner.durable
        self._keys: Final = keys

    async def put(self, name: str, blocks: AsyncIterable[bytes]) -> None:
        key = self._keys[0]
        async with aclosing(encrypt_stream(key, name.encode(), blocks)) as messages:
            await self.inner.put(_stored_name(name, key), messages)

    async def get(self, name: str, offset: int = 0) -> AsyncGenerator[bytes]:
        key, (number, skip) = await self.key_of(name), divmod(offset, BLOCK_SIZE)
        size = BLOCK_SIZE + OVERHEAD
        async with (
            aclosing(self.inner.get(_stored_name(name, key), number * size)) as stored,
            aclosing(in_blocks(stored, size)) as messages,
        ):
            async for message in messages:
                context = block_context(name.encode(), number)
                if (block := await run_in_thread(partial(key.decrypt, message, context))) is None:
                    raise InvalidSnapshot(
                        f"snapshot {name} is corrupt: block {number} fails authentication. If no "
                        "older snapshot and no peer can replace it, restore a backup",
                        url=self.url,
                    )
                yield block[skip:]
                number, skip = number + 1, 0

    async def names(self, prefix: str) -> list[str]:
        known = {key.id for key in self._keys}
        return [*{name for name, key_id in await self._list(prefix) if key_id in known}]

    async def delete(self, name: str) -> None:
        for key in self._keys:
            await self.inner.delete(_stored_name(name, key))

    async def delete_partial(self, prefix: str) -> None:
        await self.inner.delete_partial(ENCRYPTED_PREFIX + prefix)

    async def close(self) -> None:
        await self.inner.close()

    async def key_of(self, name: str) -> EncryptionKey:
        """Return the key that decrypts an object. Raise `StorageMismatch` if this node lacks that key."""
        found = [key_id for each, key_id in await self._list(name) if each == name]
        if not found:
            return self._keys[0]
        key_id = next((key.id for key in self._keys if key.id in found), found[0])
        return require_key(self._keys, key_id, f"the snapshot {name}", self.url)

    async def rewrite(self, prefix: str) -> None:
        """Re-encrypt with the current key every object that has a previous key.

        Corrupt objects are left as is.
        """
        previous = {key.id: key for key in self._keys if key.id != self._keys[0].id}
        for name, key_id in await self._list(prefix):
            if key := previous.get(key_id):
                with suppress(InvalidSnapshot):
                    async with aclosing(
                        EncryptedSnapshotStore(self.inner, (key,)).get(name)
                    ) as blocks:
                        await self.put(name, blocks)
                    await self.inner.delete(_stored_name(name, key))

    async def leftovers(self, prefix: str) -> list[str]:
        """Return the stored names of the objects that are not encrypted with the current key."""
        stored = await stored_names(self.inner, prefix)
        return [name for name in stored if not name.endswith(f".{self._keys[0].id}")]

    async def _list(self, prefix: str) -> list[tuple[str, str]]:
        """Return the name and the key id of each encrypted object."""
        stored = await self.inner.names(ENCRYPTED_PREFIX + prefix)
        parts = (each.removeprefix(ENCRYPTED_PREFIX).rpartition(".") for each in stored)
        return [(name, key_id) for name, _, key_id in parts]
