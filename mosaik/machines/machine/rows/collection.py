"""The rows of one container attribute, in a sorted copy-on-write structure.

Theory of operation
-------------------
Rows are sorted by sort key, and kept in leaves of a few hundred. A leaf has one list per column, so scans and
snapshots handle a whole leaf in one call. A deletion leaves nothing behind: an empty leaf is removed, and a
sparse one is joined with a neighbour that has room.

A list beside the leaves has the number of rows in each. Adding up a part of that list counts a range or skips
an offset, a few nanoseconds for each leaf. Running totals would be faster, but each write would change many.

A *fork* is a copy of a collection that shares all leaves with the original. Each side copies a leaf before it
first writes to it. A shared leaf thus never changes, and the two sides may be used by different threads.

Where a key does not determine its sort key, as in a dict, an index maps `identity_of(key)` to the sort key.
The index is derived from the rows, and is shared in the same way, in shards.

Columns and shards hold only numbers, strings and bytes, so they are in no reference cycle. They are hidden
from the garbage collector, which would otherwise visit every row in each full collection.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from itertools import compress
from operator import length_hint, not_
from typing import Any, Final, Protocol

import msgspec

from mosaik._util.untracked import untrack

#: A key or a value as a row holds it. A bytes object is an encoded value; any other cell is the value itself.
Cell = bytes | str | int | float | bool | None
#: A row's key and value.
Row = tuple[Cell, Cell]
#: The sort keys, keys and values of consecutive rows. The sort keys of a collection are all ints or all
#: bytes.
Columns = tuple[list[Any], list[Any], list[Any]]

_LEAF_ROWS: Final = 256
#: So few rows are written faster one by one.
_FEW_ROWS: Final = 16
#: A leaf is sparse below this fraction of its capacity.
SPARSE: Final = 1 / 3
#: The fraction that two leaves may fill when they are joined. A fuller one would soon be split again.
JOINED: Final = 3 / 4
#: How many leaves a search for an offset passes at once.
_STRIDE: Final = 64
#: A prime, because integer keys are their own hashes and often have a common factor.
_SHARDS: Final = 1021
_NO_SHARD: Final[dict[Cell, Any]] = {}

#: In an indexed collection, an encoded key is a pair: its identity, and the cell of the exact key.
join_key: Final = msgspec.msgpack.Encoder().encode
split_key: Final = msgspec.msgpack.Decoder().decode


def identity_of(key: Cell) -> Any:
    """Return the form of a stored dict key that is used for lookups; see `Collection.find`.

    Equal keys, such as 1 and 1.0, have the same such form, their *identity*.
    """
    return split_key(key)[0] if type(key) is bytes else key


class Leaf(Protocol):
    """A block of consecutive rows, which copies of a `Collection` may share.

    Only the collection whose token equals `owner` may change the block in place. Any other must copy it
    first.
    """

    owner: object

    @property
    def sort_keys(self) -> list[Any]: ...
    @property
    def keys(self) -> list[Cell]: ...
    @property
    def values(self) -> list[Cell]: ...


class _Leaf(msgspec.Struct, gc=False):
    owner: object
    sort_keys: list[Any]
    keys: list[Cell]
    values: list[Cell]

    def __post_init__(self) -> None:
        untrack(self.sort_keys)
        untrack(self.keys)
        untrack(self.values)


#: No collection owns it, so the first write copies it.
_EMPTY_LEAF: Final = _Leaf(None, [], [], [])


def _cell_ids(leaf: Leaf) -> Iterator[tuple[int, int]]:
    return zip(map(id, leaf.keys), map(id, leaf.values), strict=True)


class Collection:
    """The rows of one container. Each has a key, a value, and a *sort key* that gives its position.

    While `has_encoded_keys` or `has_encoded_values` is False, the keys or values need no decoding. `length`
    is the total length of the keys and values that are bytes or strings.
    """

    def __init__(self, *, is_indexed: bool) -> None:
        self.is_indexed: Final = is_indexed
        self.count: int = 0
        self.length = 0
        #: The number of calls of `put` and `delete` on this object.
        self.writes = 0
        self.has_encoded_keys = self.has_encoded_values = False
        #: A token. The leaves whose `owner` it is are not shared with a fork, and may be changed in place.
        self._owner = object()
        #: A leaf is empty only if it is the only one.
        self._leaves: list[Leaf] = [_EMPTY_LEAF]
        #: The lowest sort key that belongs in each leaf but the first.
        self._bounds: list[Any] = []
        #: The number of rows in each leaf.
        self._counts = [0]
        self._shards: dict[int, dict[Cell, Any]] = {}
        self._own_shards: dict[int, dict[Cell, Any]] = {}

    def fork(self, low: Any = None, high: Any = None) -> Collection:
        """Return a copy, in a time that depends on the number of leaves.

        With `low` or `high`, the copy takes only the leaves of that range, and serves only to read the range.
        """
        fork = Collection(is_indexed=self.is_indexed)
        self._share_with(fork, low, high)
        return fork

    def _share_with(self, fork: Collection, low: Any = None, high: Any = None) -> None:
        first = 0 if low is None else bisect_right(self._bounds, low)
        last = len(self._bounds) if high is None else bisect_left(self._bounds, high, first)
        fork.count = self.count
        fork.length = self.length
        fork.has_encoded_keys = self.has_encoded_keys
        fork.has_encoded_values = self.has_encoded_values
        fork._leaves = self._leaves[first : last + 1]
        fork._bounds = self._bounds[first:last]
        fork._counts = self._counts[first : last + 1]
        fork._shards = self._shards.copy()
        self._owner = object()
        self._own_shards = {}

    def fork_keys(self) -> Collection:
        """Return a cheap copy of this collection's keys, in which every value is None.

        The copy can be iterated in order, but does not support `find`.
        """
        fork = Collection(is_indexed=False)
        fork.count = self.count
        fork.length = sum(sum(map(length_hint, leaf.keys)) for leaf in self._leaves)
        fork.has_encoded_keys = self.has_encoded_keys
        fork._leaves = [
            _Leaf(None, it.sort_keys, it.keys, [None] * len(it.keys)) for it in self._leaves
        ]
        fork._bounds = self._bounds.copy()
        fork._counts = self._counts.copy()
        self._owner = object()
        return fork

    def find(self, identity: Cell) -> Any:
        """Look up a dict's key, and return the position (sort key) of its row, or None.

        `identity` is the form of the key that `identity_of` returns.
        """
        return self._shards.get(hash(identity) % _SHARDS, _NO_SHARD).get(identity)

    def get(self, sort_key: Any) -> Row | None:
        leaf = self._leaves[bisect_right(self._bounds, sort_key)]
        at = bisect_right(leaf.sort_keys, sort_key) - 1
        if at < 0 or leaf.sort_keys[at] != sort_key:
            return None
        return leaf.keys[at], leaf.values[at]

    def end(self, side: int) -> Any:
        """Return the first row's sort key if `side` is 0, or the last row's if it is -1.

        There must be a row.
        """
        return self._leaves[side].sort_keys[side]

    def first_sort_key(self, low: Any, high: Any) -> Any:
        """Return the lowest sort key that is at least `low` and below `high`, or None."""
        number = bisect_right(self._bounds, low)
        for leaf in self._leaves[number : number + 2]:
            if (at := bisect_left(sort_keys := leaf.sort_keys, low)) < len(sort_keys):
                return sort_keys[at] if sort_keys[at] < high else None
        return None

    def scan(
        self, low: Any = None, high: Any = None, *, reverse: bool = False
    ) -> Iterator[Columns]:
        """Yield the rows with `low` <= sort key < `high`, in blocks of (sort keys, keys, values) lists.

        Do not modify the collection during the iteration.
        """
        first = 0 if low is None else bisect_right(self._bounds, low)
        last = len(self._bounds) if high is None else bisect_left(self._bounds, high)
        for number in range(last, first - 1, -1) if reverse else range(first, last + 1):
            leaf = self._leaves[number]
            sort_keys, keys, values = leaf.sort_keys, leaf.keys, leaf.values
            if low is not None or high is not None:
                start = 0 if low is None else bisect_left(sort_keys, low)
                stop = None if high is None else bisect_left(sort_keys, high)
                sort_keys, keys, values = (
                    sort_keys[start:stop],
                    keys[start:stop],
                    values[start:stop],
                )
            if sort_keys:
                yield (
                    (sort_keys[::-1], keys[::-1], values[::-1])
                    if reverse
                    else (sort_keys, keys, values)
                )

    def after(self, sort_key: Any) -> Iterator[tuple[Any, Cell, Cell]]:
        """Yield (sort key, key, value) for the rows after `sort_key`, or for all if that is None."""
        low = None if sort_key is None else sort_key + (1 if type(sort_key) is int else b"\0")
        for columns in self.scan(low):
            yield from zip(*columns, strict=True)

    def changed_since(self, fork: Collection) -> Iterator[tuple[Any, Cell, Cell]]:
        """Yield the rows added or changed since the copy `fork` was made, and possibly some others."""
        shared = set(map(id, fork._leaves))
        for leaf in self._leaves:
            if id(leaf) in shared or not leaf.sort_keys:
                continue
            first, last = (bisect_right(fork._bounds, leaf.sort_keys[at]) for at in (0, -1))
            known = set[object]().union(*map(_cell_ids, fork._leaves[first : last + 1]))
            is_new = map(not_, map(known.__contains__, _cell_ids(leaf)))
            yield from compress(zip(leaf.sort_keys, leaf.keys, leaf.values, strict=True), is_new)

    def count_between(self, low: Any, high: Any, check: Callable[[], None] = lambda: None) -> int:
        """Count the rows with `low` <= sort key < `high`, without visiting them.

        `check` is called before each read from the disk that only serves to count, and may raise.
        """
        if low >= high:
            return 0
        first, last = bisect_right(self._bounds, low), bisect_left(self._bounds, high)
        return (
            bisect_left(self._leaves[last].sort_keys, high)
            - bisect_left(self._leaves[first].sort_keys, low)
            + self._count_leaves(slice(first, last), check)
        )

    def sort_key_at(
        self, low: Any, high: Any, offset: int, reverse: bool, check: Callable[[], None]
    ) -> Any:
        """Return the sort key that `scan` yields after `offset` others, or None if the range has too few.

        The skipped rows are not visited. See `count_between` for `check`.
        """
        if low >= high:
            return None
        first, last = bisect_right(self._bounds, low), bisect_left(self._bounds, high)
        # From here on, the offset counts from the outer edge of the leaves that are left.
        edge = self._leaves[last if reverse else first].sort_keys
        offset += len(edge) - bisect_left(edge, high) if reverse else bisect_left(edge, low)
        for stride in _STRIDE, 1:
            while stride <= min(last - first, offset):
                start = last + 1 - stride if reverse else first
                if (passed := self._count_leaves(slice(start, start + stride), check)) > offset:
                    break
                offset -= passed
                first, last = (first, last - stride) if reverse else (first + stride, last)
        sort_keys = self._leaves[last if reverse else first].sort_keys
        if offset >= len(sort_keys):
            return None
        sort_key = sort_keys[-1 - offset if reverse else offset]
        return sort_key if low <= sort_key < high else None

    def _count_leaves(self, part: slice, check: Callable[[], None]) -> int:
        return sum(self._counts[part])

    def estimate_between(self, low: Any, high: Any) -> int:
        """Count the rows with `low` <= sort key < `high`.

        `PagedCollection` overrides this with an estimate, to avoid reading from the disk.
        """
        return self.count_between(low, high)

    def put(self, sort_key: Any, key: Cell, value: Cell) -> Row | None:
        """Store a row, and return the one that it replaces."""
        self.writes += 1
        number = bisect_right(self._bounds, sort_key)
        leaf = self._leaves[number]
        if leaf.owner is not self._owner:
            leaf = self._copy_leaf(number)
        if type(key) is bytes:
            self.has_encoded_keys = True
        if type(value) is bytes:
            self.has_encoded_values = True
        sort_keys, keys, values = leaf.sort_keys, leaf.keys, leaf.values
        at = bisect_right(sort_keys, sort_key)
        if at and sort_keys[at - 1] == sort_key:
            at -= 1
            old_key, old_value = keys[at], values[at]
            values[at] = value
            if not self.is_indexed:
                keys[at] = key
            self.length += length_hint(value) - length_hint(old_value)
            if old_key != key:
                self.length += length_hint(key) - length_hint(old_key)
                if self.is_indexed:  # Its index shares the key's object, so an equal key is kept.
                    keys[at] = key
                    self._unindex(old_key, sort_key)
                    self._index(key, sort_key)
            return old_key, old_value
        sort_keys.insert(at, sort_key)
        keys.insert(at, key)
        values.insert(at, value)
        self.count += 1
        self.length += length_hint(key) + length_hint(value)
        if self.is_indexed:
            self._index(key, sort_key)
        self._counts[number] = rows = len(sort_keys)
        if rows > _LEAF_ROWS:
            self._split(number, at)
        return None

    def put_all(self, rows: Sequence[Sequence[Any]]) -> None:
        """`put` some rows, whose last items are a sort key, a key and a value.

        This is faster if they replace the values of consecutive rows, as a loop over a container does.
        """
        done = self._replace_values(*zip(*rows, strict=True)) if len(rows) > _FEW_ROWS else 0
        for row in rows[done:]:
            self.put(row[-3], row[-2], row[-1])

    def _replace_values(self, *columns: Sequence[Any]) -> int:
        """Write the leading rows of `put_all` leaf by leaf while that is possible. Return their number."""
        done = 0
        while done < len(columns[0]):
            number = bisect_right(self._bounds, columns[-3][done])
            leaf = self._leaves[number]
            start = bisect_left(leaf.sort_keys, columns[-3][done])
            count = min(len(leaf.sort_keys) - start, len(columns[0]) - done)
            sort_keys, keys, values = ([*it[done : done + count]] for it in columns[-3:])
            part = slice(start, start + count)
            if not count or leaf.sort_keys[part] != sort_keys or leaf.keys[part] != keys:
                break
            if leaf.owner is not self._owner:
                leaf = self._copy_leaf(number)
            self.writes += count
            self.length += sum(map(length_hint, values)) - sum(map(length_hint, leaf.values[part]))
            self.has_encoded_values = self.has_encoded_values or bytes in map(type, values)
            leaf.values[part] = values
            if not self.is_indexed:
                leaf.keys[part] = keys
            done += count
        return done

    def _split(self, number: int, at: int) -> None:
        leaf = self._leaves[number]
        # When rows are appended at the end, keep the old leaf full instead of halving it.
        cut = at if at == _LEAF_ROWS and number == len(self._bounds) else _LEAF_ROWS // 2
        upper = _Leaf(self._owner, leaf.sort_keys[cut:], leaf.keys[cut:], leaf.values[cut:])
        del leaf.sort_keys[cut:], leaf.keys[cut:], leaf.values[cut:]
        self._leaves.insert(number + 1, upper)
        self._bounds.insert(number, upper.sort_keys[0])
        self._counts[number : number + 1] = cut, len(upper.sort_keys)

    def delete(self, sort_key: Any) -> Row | None:
        """Remove and return the row at a sort key, if there is one."""
        self.writes += 1
        number = bisect_right(self._bounds, sort_key)
        leaf = self._leaves[number]
        at = bisect_right(leaf.sort_keys, sort_key) - 1
        if at < 0 or leaf.sort_keys[at] != sort_key:
            return None
        if leaf.owner is not self._owner:
            leaf = self._copy_leaf(number)
        del leaf.sort_keys[at]
        old = leaf.keys.pop(at), leaf.values.pop(at)
        self.count -= 1
        self.length -= length_hint(old[0]) + length_hint(old[1])
        if self.is_indexed:
            self._unindex(old[0], sort_key)
        self._counts[number] = rows = len(leaf.sort_keys)
        if self._bounds and not rows:
            del self._leaves[number], self._counts[number], self._bounds[max(number - 1, 0)]
        elif self._bounds and rows < SPARSE * _LEAF_ROWS:
            self._join_sparse(number)
        return old

    def _join_sparse(self, number: int) -> None:
        for first in self._pairs_with(number):
            one, other = self._leaves[first : first + 2]
            if len(one.sort_keys) + len(other.sort_keys) <= JOINED * _LEAF_ROWS:
                columns = (
                    one.sort_keys + other.sort_keys,
                    one.keys + other.keys,
                    one.values + other.values,
                )
                self._leaves[first : first + 2] = [_Leaf(self._owner, *columns)]
                self._counts[first : first + 2] = [len(columns[0])]
                del self._bounds[first]
                return

    def _pairs_with(self, number: int) -> range:
        """Return the positions of the blocks of rows that may be merged with their right neighbour.

        These are the block `number` and the one before it, as far as those pairs exist.
        """
        return range(max(number - 1, 0), min(number + 1, len(self._bounds)))

    def extend(self, sort_keys: list[Any], keys: list[Cell], values: list[Cell]) -> None:
        """Append rows in sorted order. Their sort keys must be above those of all existing rows."""
        self.has_encoded_keys = self.has_encoded_keys or bytes in map(type, keys)
        self.has_encoded_values = self.has_encoded_values or bytes in map(type, values)
        self.length += sum(map(length_hint, keys)) + sum(map(length_hint, values))
        self._append_leaves(sort_keys, keys, values)
        if self.is_indexed:
            self._index_all(sort_keys, keys)

    def _append_leaves(self, sort_keys: list[Any], keys: list[Cell], values: list[Cell]) -> None:
        for start in range(0, len(sort_keys), _LEAF_ROWS):
            part = slice(start, start + _LEAF_ROWS)
            if self.count:
                self._bounds.append(sort_keys[start])
            else:
                self._leaves.clear()
                self._counts.clear()
            self._leaves.append(_Leaf(self._owner, sort_keys[part], keys[part], values[part]))
            self._counts.append(len(self._leaves[-1].sort_keys))
            self.count += self._counts[-1]

    def _index_all(self, sort_keys: list[Any], keys: list[Cell]) -> None:
        # This inlines `_index`, whose three calls per row would take most of the time of a restore.
        identities = map(identity_of, keys) if self.has_encoded_keys else keys
        own = self._own_shards.get
        for identity, sort_key in zip(identities, sort_keys, strict=True):
            shard = own(hash(identity) % _SHARDS) or self._own_shard(identity)
            shard[identity] = sort_key

    def release(self) -> None:
        """Free the rows in small steps, so that other threads can run. The collection is then unusable."""
        self._own_shards.clear()
        while self._shards:
            self._shards.popitem()
        while self._leaves:
            self._leaves.pop()

    def _copy_leaf(self, number: int) -> Leaf:
        old = self._leaves[number]
        self._leaves[number] = _Leaf(self._owner, old.sort_keys[:], old.keys[:], old.values[:])
        return self._leaves[number]

    def _own_shard(self, identity: Cell) -> dict[Cell, Any]:
        number = hash(identity) % _SHARDS
        if (shard := self._own_shards.get(number)) is None:
            shard = self._shards.get(number, _NO_SHARD).copy()
            untrack(shard)
            self._shards[number] = self._own_shards[number] = shard
        return shard

    def _index(self, key: Cell, sort_key: Any) -> None:
        identity = identity_of(key)
        self._own_shard(identity)[identity] = sort_key

    def _unindex(self, key: Cell, sort_key: Any) -> None:
        identity = identity_of(key)
        if (
            self.find(identity) == sort_key
        ):  # A key that moves may have reached its new sort key first.
            del self._own_shard(identity)[identity]
