"""`Notation`, which finds the one reading that the numbers or the dates of a column have.

Theory of operation
-------------------
Each cell is tried in both readings. If it fits only one, it votes for that. A cell that fits both with
different values is ambiguous, and does not vote. A column gets the reading for which all votes are. If the
votes conflict, or if there are ambiguous cells and no votes, the user must choose.

Only the first vote for each reading and the first ambiguous cell are kept, so the memory is constant.
"""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from mosaik.protocol.calls.cells.spellings import respell_date, respell_number

#: The number of a CSV row, and its position in the file.
type Place = tuple[int, int]

#: No number or time is longer, and the patterns for them could take long.
MAX_RESPELLED: Final = 1000

_is_whole: Final = re.compile(r"-?\d+(?:\.0+)?").fullmatch
#: Matches a number that has a point, but no other mark.
_has_only_a_point: Final = re.compile(r"[^.,]*+\.[^.,]*+").fullmatch


class Example(NamedTuple):
    """A cell, and the place of its CSV row."""

    place: Place
    text: str


class Notation:
    """How one column writes its numbers or its dates.

    Args:
        option: The option that chooses a reading.
        reading: The value of that option, if it was given.
        signs: For each reading, a pattern that occurs in every cell that can vote for it. One of them also
            occurs in every ambiguous cell. They only save time.
        respell: Returns a text as in JSON, or None if it does not fit the given reading.
    """

    def __init__(
        self,
        option: str,
        reading: str | None,
        signs: Mapping[str, str],
        respell: Callable[[str, str], str | None],
    ) -> None:
        self.reading = reading
        self._option: Final = option
        self._signs: Final = {it: re.compile(pattern).search for it, pattern in signs.items()}
        self._respell: Final = respell
        self._votes: Final[dict[str, Example]] = {}
        self._ambiguous: Example | None = None

    def may_learn_from(self, text: str) -> bool:
        """Return False if none of the cells within a text can change the outcome of the vote."""
        wanted = {has_sign for it, has_sign in self._signs.items() if it not in self._votes}
        return any(has_sign(text) for has_sign in wanted)

    def count(self, texts: Sequence[str], places: Sequence[Place], *, has_commas: bool) -> None:
        """Let some cells vote. ``has_commas`` says that commas separate the file's values, as in JSON."""
        distinct = dict.fromkeys(texts)
        for reading, has_sign in self._signs.items():
            for text in filter(has_sign, distinct):
                if reading in self._votes:
                    break
                values = self._fitting(text.strip(), has_commas=has_commas)
                if [*values] == [reading]:
                    self._votes[reading] = Example(places[texts.index(text)], text.strip())
                elif self._ambiguous is None and len({*values.values()}) > 1:
                    self._ambiguous = Example(places[texts.index(text)], text.strip())

    def _fitting(self, text: str, *, has_commas: bool) -> dict[str, str]:
        """Return the value of a cell in each reading that gives a value of the column's type."""
        with suppress(ValueError):
            return self._values(text) if len(text) <= MAX_RESPELLED else {}
        return {}

    def _values(self, text: str) -> dict[str, str]:
        return {it: value for it in self._signs if (value := self._respell(text, it))}

    def settle(self, unit: str) -> tuple[Place, str] | None:
        """Choose the reading by the votes, or return the place of a cell that prevents that, and why.

        ``unit`` is what a position counts.
        """
        if len(self._votes) > 1:
            (first, one), (second, other) = sorted(self._votes.items(), key=lambda it: it[1])
            return other.place, (
                f"{other.text!r:.100} needs {self._option} {second}, but {one.text!r:.100} in {unit} "
                f"{one.place[1]} needs {self._option} {first}. Write the column in one way, or pass "
                "one of these options and leave out the other rows with --keep-going"
            )
        if self._votes:
            (self.reading,) = self._votes
        elif self._ambiguous is not None:
            place, text = self._ambiguous
            return place, self._describe(text, self._values(text).items())
        return None

    def respell(self, text: str) -> str:
        """Return a text as in JSON, or unchanged if it has no reading.

        Raises `ValueError` if it fits only the other reading, or is ambiguous while none is chosen.
        """
        if self.reading is not None and (value := self._respell(text, self.reading)):
            return value
        values = self._values(text)
        if self.reading is not None and values:
            raise ValueError(
                f"{text!r:.100} needs {self._option} {min(values)}, but the column is read as with "
                f"{self._option} {self.reading}"
            )
        if len({*values.values()}) > 1:
            raise ValueError(self._describe(text, values.items()))
        return min(values.values(), default=text)

    def _describe(self, text: str, values: Iterable[tuple[str, str]]) -> str:
        choices = ", or ".join(f"{self._option} {it} for {value}" for it, value in values)
        return f"{text!r:.100} has two readings; pass {choices}"


class NumberNotation(Notation):
    """The notation of a column of numbers. ``is_whole`` says that they have no fractions."""

    def __init__(self, decimal_mark: str | None, *, is_whole: bool) -> None:
        # With a single separator of thousands, a number also fits the other reading, unless it must be whole.
        signs = {"point": r"\.|,\d{3},", "comma": r",|\.\d{3}\."}
        if is_whole:
            signs = {"point": r"\.|,\d{3}", "comma": r",|\.\d{3}"}
        super().__init__("--decimal-mark", decimal_mark, signs, respell_number)
        self._is_whole: Final = is_whole

    def _fitting(self, text: str, *, has_commas: bool) -> dict[str, str]:
        values = super()._fitting(text, has_commas=has_commas)
        if self._is_whole:
            values = {mark: value for mark, value in values.items() if _is_whole(value)}
        # Among commas, 1.250 has its usual meaning. But for an int, 1.000 is no more likely 1 than 1000.
        if has_commas and _has_only_a_point(text) and not (self._is_whole and "point" in values):
            values.pop("comma", None)
        return values


class DateNotation(Notation):
    """The notation of a column of dates. ``has_time`` says that they are of the class `datetime`."""

    def __init__(self, date_order: str | None, *, has_time: bool) -> None:
        respell = partial(respell_date, has_time=has_time)
        year_last = r"[-/., ]\d{4}(?!\d)"
        super().__init__("--date-order", date_order, {"dmy": year_last, "mdy": year_last}, respell)
