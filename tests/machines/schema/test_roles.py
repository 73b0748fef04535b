"""The verdict on an edit of a class depends on its roles, and is the strictest of them."""

from typing import Any

import pytest

from mosaik.errors import ConfigError
from mosaik.machines.machine.base import runner_of
from mosaik.machines.schema import compare, model
from mosaik.machines.schema.calls import tree
from mosaik.machines.schema.history import History
from mosaik.machines.schema.model import Role, Schema
from mosaik.primitives.machine_spec import MAX_SPEC_BYTES
from mosaik.state_machine.protocol.schema_change import Verdict
from tests.machines.schema.calls.support import release
from tests.machines.schema.sized_releases import BODY, SOURCE, large_release

USES = {
    "stored": (BODY, BODY + "    last: Receipt | None = None\n"),
    "sent": (BODY, BODY + "    @command\n    def put(self, it: Receipt) -> None: ...\n"),
    "result": (BODY, BODY + "    @command\n    def pay(self) -> list[Receipt]: ...\n"),
    "event": ('name="shop"', 'name="shop", events=[Receipt]'),
    "rejection": ('name="shop"', 'name="shop", rejections=[Refused]'),
    "query": (BODY, BODY + "    @query\n    def get(self, it: Receipt) -> Receipt: ...\n"),
}
FREE, ADDITION, NARROWING, REFUSED = Verdict
#: Each edit, with its verdicts if the class is stored, sent and returned.
EDITS = {
    "field added": (("= None", "= None\n    fee: int = 0"), (ADDITION, ADDITION, FREE)),
    "required field": (("    total", "    fee: int\n    total"), (REFUSED,) * 3),
    "renamed": (("total:", "amount:"), (REFUSED,) * 3),
    "renamed with a mark": (
        ("total: int", 'amount: Annotated[int, StoredAs("total")]'),
        (FREE,) * 3,
    ),
    "removed": (("    total: int = 0\n", ""), (REFUSED,) * 3),
    "retired": (("total: int", "total: Annotated[int, Retired()]"), (FREE, NARROWING, ADDITION)),
    "retyped": (("total: int = 0", "total: bytes = b''"), (REFUSED,) * 3),
    "widened": (("total: int", "total: int | None"), (ADDITION, ADDITION, FREE)),
    "narrowed": (("str | None = None", "str = ''"), (NARROWING, NARROWING, FREE)),
    "member added": (("LOST", "LOST GIFT"), (ADDITION, ADDITION, FREE)),
    "renumbered": (("SOLD", "GIFT SOLD"), (REFUSED,) * 3),
    "another enum": (('"Reason", "SOLD LOST"', '"Size", "BIG SMALL"'), (REFUSED,) * 3),
}


def code_of(*changes: tuple[str, str]) -> Any:
    return release(SOURCE, *changes).Shop()._mosaik_kind().code


def description_of(*changes: tuple[str, str]) -> Schema:
    runner = runner_of(release(SOURCE, *changes).Shop())
    assert runner is not None
    return runner.definition.description


def strictest(verdicts: list[Verdict]) -> Verdict:
    return max(verdicts, key=[*Verdict].index, default=FREE)


@pytest.mark.slow_variants
@pytest.mark.parametrize("edit", EDITS)
@pytest.mark.parametrize("uses", [*USES, "stored result", "sent event", " ".join(USES)])
def test_edit_gets_the_strictest_verdict_of_the_roles(edit: str, uses: str) -> None:
    change, (stored, sent, returned) = EDITS[edit]
    expected = {"stored": stored, "sent": sent, "query": FREE}
    places = [USES[each] for each in uses.split()]
    found = code_of(change, *places).compare(code_of(*places).declaration)
    assert strictest([each.verdict for each in found]) is strictest(
        [expected.get(each, returned) for each in uses.split()]
    )


def test_one_table_has_each_class_with_all_its_roles() -> None:
    schema = description_of(*USES.values())
    assert schema.roles == {"Reason": ~Role(0), "Receipt": ~Role(0), "Refused": Role.RETURNED}
    assert schema.state == description_of(USES["stored"])


def test_any_in_a_result_may_hold_the_class_of_an_argument() -> None:
    echo = (BODY, BODY + "    @command\n    def echo(self, it: Receipt) -> dict[str, Any]: ...\n")
    assert description_of(echo).roles["Receipt"] == Role.SENT | Role.RETURNED


def test_class_of_a_call_leaves_the_tag_of_a_stored_namesake_alone() -> None:
    other = "Other = dataclasses.make_dataclass('Receipt', [('id', int)])\nclass Shop"
    take = (BODY, BODY + "    @command\n    def take(self, it: Other) -> Other: ...\n")
    schema = description_of(USES["stored"], ("class Shop", other), take)
    assert schema.state == description_of(USES["stored"])
    assert [[*schema.classes[tag].fields] for tag in schema.tags_with(Role.SENT)] == [["id"]]


def test_machine_whose_description_is_too_large_is_refused_at_the_start() -> None:
    with pytest.raises(ConfigError, match=rf"limit is {MAX_SPEC_BYTES}\. Declare fewer"):
        large_release(800).Shop()._mosaik_kind()


def test_calls_with_too_many_parts_are_refused_at_the_start(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(tree, "MAX_PARTS", 2)
    with pytest.raises(ConfigError, match="more than 2 arguments, fields and items"):
        code_of(USES["sent"])


@pytest.mark.parametrize("result", ["Any", "None"])
def test_retired_name_of_a_stored_class_is_reserved_if_a_result_may_hold_it(result: str) -> None:
    def schema_with(**fields: model.Field) -> model.Schema:
        attributes = {"order": model.Attribute((model.Reference("Order"),))}
        classes = {"Order": model.Class(model.ClassKind.RECORD, fields=fields)}
        return model.Schema(attributes, classes, {"get": model.Call(result=(result,))})

    history = History(retired_fields={"Order": ["total"]})
    (change,) = compare.compare("Shop", schema_with(), schema_with(total=model.Field()), history, 1)
    assert (change.kind is compare.Kind.FIELD_RESERVED) == (result == "Any")
