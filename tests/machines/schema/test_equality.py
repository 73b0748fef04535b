"""No edit of what makes two keys equal merges or hides entries."""

from typing import Final

import pytest

from mosaik.errors import CodecError, ConfigError
from mosaik.testing import MachineHarness
from tests.groups.upgrades.harness_calls import Harness, read, run
from tests.groups.upgrades.releases import Edit, attribute, release

FIELDS: Final = "\n    a: int\n    b: int = 0\n"
DATACLASS: Final = f"@dataclass(frozen=True)\nclass Key:{FIELDS}"
ATTRS: Final = f"@attrs.frozen\nclass Key:{FIELDS}"
STRUCT: Final = f"class Key(msgspec.Struct, frozen=True):{FIELDS}"
MODEL: Final = f"class Key(pydantic.BaseModel, frozen=True):{FIELDS}"
OWN: Final = DATACLASS + (
    "    def __hash__(self): return self.a\n"
    "    def __eq__(self, other): return self.a == other.a and self.b == other.b\n"
)
ALIASES: Final = "class Key(Enum):\n    A = (1,)\n    B = (1,)\n"
TUPLES: Final = "class Key(tuple, Enum):\n    A = (1, 2)\n"
EDITS: Final = {
    "field stops comparing": (
        DATACLASS,
        DATACLASS.replace("= 0", "= field(default=0, compare=False)"),
    ),
    "attrs field": (ATTRS, ATTRS.replace("= 0", "= attrs.field(default=0, eq=False)")),
    "attrs key": (ATTRS, ATTRS.replace("= 0", "= attrs.field(default=0, eq=abs)")),
    "identity": (DATACLASS, DATACLASS.replace("True", "True, eq=False")),
    "identity of a struct": (STRUCT, STRUCT.replace("True", "True, eq=False")),
    "own method": (DATACLASS, OWN),
    "inherited method": (
        DATACLASS,
        "@dataclass(frozen=True)\nclass Base:\n    a: int\n"
        "@dataclass(frozen=True, eq=False)\nclass Key(Base):\n    b: int = 0\n",
    ),
    "order of aliases": (ALIASES, "class Key(Enum):\n    B = (1,)\n    A = (1,)\n"),
    "members become aliases": (ALIASES.replace("B = (1,)", "B = (2,)"), ALIASES),
    "value of a tuple": (TUPLES, TUPLES.replace("2", "3")),
}
PLACES: Final[dict[str, Edit]] = {
    "dict": attribute("it: dict[tuple[Key, int], int] = {}"),
    "nested set": attribute("it: list[frozenset[tuple[Key, int]]] = []"),
    "result": (
        "    @query\n",
        "    @command\n    def keys(self) -> set[tuple[Key]]: ...\n\n    @query\n",
    ),
}


def with_key(text: str, place: Edit) -> type:
    code: type = release(
        ("class Plan", f"import attrs, msgspec, pydantic\n{text}\nclass Plan"), place
    )
    return code


def restart(old: str, new: str, place: Edit) -> None:
    MachineHarness(with_key(old, place)).restart(with_key(new, place))


@pytest.mark.slow_variants
@pytest.mark.parametrize("edit", EDITS)
@pytest.mark.parametrize(
    "place", ["dict", *(pytest.param(it, marks=pytest.mark.slow) for it in [*PLACES][1:])]
)
def test_edit_of_equality_is_refused_in_a_key_in_both_directions(edit: str, place: str) -> None:
    for old, new in EDITS[edit], EDITS[edit][::-1]:
        with pytest.raises(ConfigError, match="keys could merge or not be found"):
            restart(old, new, PLACES[place])


@pytest.mark.slow_variants
@pytest.mark.parametrize("edit", EDITS)
def test_edit_of_equality_is_free_outside_keys(edit: str) -> None:
    restart(*EDITS[edit], attribute("it: dict[int, Key] = {}"))


@pytest.mark.slow_variants
@pytest.mark.parametrize("other", [ATTRS, STRUCT, MODEL, f"{DATACLASS}    c: int = 0\n"])
def test_key_may_become_another_kind_of_record_or_gain_a_field(other: str) -> None:
    restart(DATACLASS, other, PLACES["dict"])


def test_row_is_not_rewritten_by_a_read_after_aliases_have_changed_their_order() -> None:
    place = attribute("it: dict[int, list[Key]] = {}")
    harness: Harness = MachineHarness(with_key("class Key(Enum):\n    A = 1\n    B = 1\n", place))
    run(harness, "self.it[1] = [Key.A]")
    harness.restart(with_key("class Key(Enum):\n    B = 1\n    A = 1\n", place))
    assert read(harness, "self.it[1] == [Key.A]") == "True"


def test_base_of_an_enum_is_refused_only_beside_other_keys() -> None:
    plain, text = (f"class Key({base}):\n    A = 'a'\n" for base in ("Enum", "str, Enum"))
    restart(plain, text, attribute("it: list[set[Key | None]] = []"))
    with pytest.raises(ConfigError, match="was compared as itself and is now compared as str"):
        restart(plain, text, attribute("it: list[set[Key | str]] = []"))


@pytest.mark.parametrize(
    ("line", "contents"),
    [
        ("dict[Key, int] = {}", "{Key(1, 1): 1, Key(1, 2): 2}"),
        ("set[Key] = set()", "{Key(1, 1), Key(1, 2)}"),
    ],
)
def test_edit_within_eq_fails_the_call_that_would_merge_entries(line: str, contents: str) -> None:
    place = attribute(f"it: {line}")
    harness: Harness = MachineHarness(with_key(OWN, place))
    run(harness, f"self.it = {contents}")
    harness.restart(with_key(OWN.replace(" and self.b == other.b", ""), place))
    with pytest.raises(CodecError, match="are equal now"):
        run(harness, "self.it = self.it.copy()")
    harness.restart(with_key(OWN, place))
    assert read(harness, "len(self.it)") == "2"
