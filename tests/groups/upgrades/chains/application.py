"""`Application`: the running code of a release, and its conversion between plain values and objects."""

import json
import sys
from enum import Enum
from types import ModuleType
from typing import Any, cast

from mosaik import Rejected
from tests.groups.upgrades.chains.release import Plain, Record, Release, is_set_after_init, type_of


class Application:
    """The module of a release. `close` unloads it."""

    def __init__(self, release: Release) -> None:
        self.release = release
        self.number = release.number
        self.features = release.features()
        self._labels = release.labels()
        self._module = ModuleType(f"chained_shop_{release.number}")
        sys.modules[self._module.__name__] = self._module  # Annotations are resolved there.
        self._names: dict[str, Any] = vars(self._module)
        self._names["APP"] = self
        exec(release.source(), self._names)
        self.shop: Any = self._names["Shop"]
        self._roles = {self._names[it.name]: role for role, it in release.records.items()}

    def close(self) -> None:
        del sys.modules[self._module.__name__]

    def label(self, name: str) -> str:
        """Return what this code calls the thing with a first name."""
        return self._labels.get(name, name)

    def key(self, *parts: Any) -> tuple[Any, ...]:
        """Return a key of ``balances``. Parts that were added later have their defaults."""
        return *parts[:2], *(slot.default for slot in self.release.key[2:])

    def parse(self, text: str, uses: list[str]) -> Any:
        """Build a value for a command. A caller with other code may ask for what this code lacks."""
        if not self.features.issuperset(uses):
            raise Rejected("this release cannot build the value")
        return self.build(json.loads(text))

    def build(self, value: Plain) -> Any:
        if not isinstance(value, dict):
            return value
        given = cast("dict[str, Plain]", value)
        fields = {self.label(it): self.build(each) for it, each in given.items() if it != "@"}
        if "@" not in given:
            return fields
        if type_of(given) == "Plan":
            return self._names["Plan"][self.label(fields["name"])]
        return self._construct(self.release.records[given["@"]], fields)

    def _construct(self, record: Record, fields: dict[str, Any]) -> Any:
        late = [it.label for it in record.fields if is_set_after_init(it, record.kind)]
        built = self._names[record.name](**{it: fields[it] for it in fields if it not in late})
        for name in fields.keys() & late:
            object.__setattr__(built, name, fields[name])
        return built

    def state(self, shop: Any) -> Plain:
        """Return all attributes. Each balance is looked up as this code would do it."""
        names = ["orders", "items", "calls", "runs", "migrated", "recent"]
        names += [slot.name for slot in self.release.attributes]
        state = {name: self.plain(getattr(shop, self.label(name))) for name in names}
        state["balances"] = {
            json.dumps([*map(self.plain, key[:2])]): shop.balances.get(self.key(*key), 0)
            for key in shop.balances
        }
        return state

    def plain(self, value: Any) -> Plain:
        if isinstance(value, Enum):
            (name,) = (plan.name for plan in self.release.plans if plan.label == value.name)
            return {"@": "Plan", "name": name}
        if (role := self._roles.get(value.__class__)) is not None:
            record = self.release.records[role]
            fields = {slot.name: getattr(value, slot.label) for slot in record.fields}
            if record.uses_enum_values:
                fields = {name: self._as_member(each) for name, each in fields.items()}
            return {"@": role} | {name: self.plain(each) for name, each in fields.items()}
        if hasattr(value, "items"):
            return {key: self.plain(each) for key, each in value.items()}
        return value if isinstance(value, int | str | None) else list(value)

    def _as_member(self, value: Any) -> Any:
        return next((member for member in self._names["Plan"] if member == value), value)

    def change(self, orders: dict[str, Any], key: str, name: str, value: Any) -> None:
        """Set one field of an order, in place if its class allows that."""
        name = self.label(name)
        if (record := self.release.records["Order"]).is_frozen:
            fields = {slot.label: getattr(orders[key], slot.label) for slot in record.fields}
            orders[key] = self._construct(record, fields | {name: value})
        else:
            setattr(orders[key], name, value)
