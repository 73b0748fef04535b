"""`Model`: what was acknowledged, and what each release may therefore read.

It knows the table of edits and Python's ``==``, and nothing of how mosaik describes or encodes a type.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from tests.groups.upgrades.crossing.edits import Edit, Promise
from tests.groups.upgrades.crossing.release import Release
from tests.groups.upgrades.crossing.roles import DELAYS, RETURNING, STORING, Role, Way


class Write(NamedTuple):
    """A call that has put the value with this number in a role."""

    tag: str
    role: Role
    number: int


class Model:
    """The judge of one case. Each ``check`` raises `AssertionError` for what must not happen.

    Attributes:
        in_force: The release whose schema the group has recorded.
        deployed: The releases that members run.
        promise: What holds between the releases that are in use.
        writes: The calls that were applied.
    """

    def __init__(self, edit: Edit, releases: Sequence[Release]) -> None:
        self._edit = edit
        self._releases = releases
        self.in_force = releases[0]
        self.deployed = {releases[0]}
        self.promise = edit.promise
        self.writes: dict[str, Write] = {}

    def written(self, role: Role) -> list[Write]:
        return [write for write in self.writes.values() if write.role is role]

    def put_in_force(self, release: Release) -> None:
        """A release has been recorded, so it must have a meaning for all that the machine stores."""
        self.in_force = release
        for tag, write in self.writes.items():
            if write.role.way is Way.STORED and write.number in self._edit.deletions:
                self.writes[tag] = write._replace(number=self._edit.deletions[write.number])
            if write.role.way in STORING:
                is_known = write.number in release.values | release.abridged
                assert is_known, f"{release} is in force despite {self._describe(write)}"

    def lookups(self, role: Role, reader: Release) -> list[int]:
        """Return the numbers of the values that a release must be able to look up."""
        needless = reader.forbidden - {write.number for write in self.written(role)}
        return [number for number in reader.values if number not in needless]

    def _keeps_working(self) -> bool:
        if self.promise is Promise.WORKS_IF_DATA_FITS:
            return all(self._fits(release) for release in self.deployed)
        return self.promise is Promise.WORKS

    def _fits(self, release: Release) -> bool:
        return all(write.number in release.values for write in self.writes.values())

    def _is_alone(self, caller: Release) -> bool:
        return {caller, *self.deployed} == {self.in_force}

    # Refusals

    def check_undefined(self, release: Release, error: BaseException) -> None:
        """The class of a release has been refused. The first one must have all of its roles."""
        is_allowed = self.promise is Promise.NOTHING and release is not self.in_force
        assert is_allowed, f"{release} cannot be defined: {error}"

    def check_refusal(self, release: Release, error: BaseException) -> None:
        """A release has not been started or recorded."""
        assert release is not self.in_force, f"{release} is in force, but is refused: {error}"
        is_due = self.promise in (Promise.WORKS, Promise.ACCEPTED)
        is_due |= self.promise is Promise.WORKS_IF_DATA_FITS and self._fits(release)
        assert not is_due, f"{release} must be accepted, but is refused: {error}"

    def check_failure(
        self, caller: Release, numbers: Collection[int], error: BaseException
    ) -> None:
        """A call that writes or reads some values has failed."""
        parties = {caller, self.in_force, *self.deployed}
        is_common = all({*numbers} <= party.values.keys() - party.forbidden for party in parties)
        is_due = is_common and (self._keeps_working() or self._is_alone(caller))
        assert not is_due, f"a call of {caller} must work, but raises {error!r}"

    def check_success(self, caller: Release, write: Write) -> None:
        """A call has been applied."""
        if write.role.name == "argument" and self._is_alone(caller):
            assert write.number not in caller.forbidden, f"{self._describe(write)} is forbidden"
        self.writes[write.tag] = write

    def check_failed_read(self, caller: Release, role: Role, error: BaseException) -> None:
        """A query of what the machine holds has failed."""
        assert not self._is_alone(caller), f"{caller} is in force, but cannot read: {error!r}"
        self.check_failure(caller, [write.number for write in self.written(role)], error)

    # Values

    def check_value(self, write: Write, reader: Release, text: str) -> None:
        """A release has got the value of a write."""
        is_known = write.number in reader.values
        # Code that cannot express a value may get it unchanged, although its annotations do not allow that.
        allowed = [reader.show(reader.values[write.number])] if is_known else self._spellings(write)
        if write.role.way in RETURNING:
            if write.number in reader.abridged:
                allowed.append(reader.show(reader.abridged[write.number]))
            if not (is_known and self.promise is Promise.WORKS):
                allowed += [text] if "Unknown" in text else self._spellings(write)
        assert text in allowed, (
            f"a value has changed: {reader} reads {self._describe(write)} as {text}"
        )

    def _describe(self, write: Write) -> str:
        return f"{self._spellings(write)[0]} ({write.role.name}, {write.tag})"

    def _spellings(self, write: Write) -> list[str]:
        authors = [it for it in self._releases if write.number in it.values]
        return [author.show(author.values[write.number]) for author in authors]

    def check_stored(self, role: Role, reader: Release, texts: Mapping[str, str]) -> None:
        assert [*texts] == [write.tag for write in self.written(role)], "rows are lost"
        for write in self.written(role):
            self.check_value(write, reader, texts[write.tag])

    def check_keys(self, role: Role, reader: Release, keys: list[str], found: list[int]) -> None:
        """A release has listed the keys of a container, and looked up each of its own values."""
        writes = {write.number: write for write in self.written(role)}
        known = [reader.values[number] for number in writes if number in reader.values]
        assert len(keys) == len(writes), f"keys are merged or split: {reader} lists {keys}"
        assert sorted(keys) == sorted(map(reader.show, known)), (
            f"a key has changed: {reader} lists {keys} for {[*map(self._describe, writes.values())]}"
        )
        expected = [it for it in self.lookups(role, reader) if reader.values[it] in known]
        assert found == expected, f"a key is hidden: {reader} finds {found}, not {expected}"

    def check_index(
        self, role: Role, reader: Release, listed: list[str], found: Mapping[int, list[str]]
    ) -> None:
        """A release has listed the rows of an index, and looked up each of its own values."""
        writes = self.written(role)
        numbers = [write.number for write in writes]
        if role.is_unique:
            assert len({*numbers}) == len(numbers), "a unique index has taken a duplicate"
        assert sorted(listed) == sorted(it.tag for it in writes), f"an index lists {listed}"
        for number in self.lookups(role, reader):
            expected = sorted(write.tag for write in writes if write.number == number)
            assert sorted(found[number]) == expected, (
                f"an index misses rows: {reader} finds {found[number]}, not {expected}"
            )

    def check_journal(self, applied: list[str], received: list[tuple[str, int, str]]) -> None:
        """The machine has listed the calls that it applied, and the arguments that it got."""
        differing = {*applied} ^ self.writes.keys()
        assert not differing, f"a refused call had an effect, or a write is lost: {differing}"
        assert len(applied) == len(self.writes), "a call was applied twice"
        for tag, reader, text in received:
            self.check_value(self.writes[tag], self._releases[reader], text)

    def undelivered(self, received: list[tuple[str, int, str]]) -> list[str]:
        """Return the tags whose arguments have not arrived as often as they were sent."""
        counts = Counter(tag for tag, _, _ in received)
        return [
            tag
            for tag, (_, role, _) in self.writes.items()
            if role.way is Way.RECEIVED and counts[tag] != (len(DELAYS) if role.is_delayed else 1)
        ]
