"""A griffe extension that labels what is provisional, and lists each module's stable names first."""

from typing import Any

import griffe

from tests.golden.stability import is_provisional_member, public_names, stable_names


class StabilityLabels(griffe.Extension):
    def on_package(self, *, pkg: griffe.Module, **kwargs: Any) -> None:
        for path in public_names():
            shown = pkg.modules_collection[path]
            if path not in stable_names():
                shown.labels.add("provisional")
            elif shown.is_class:
                for member in shown.all_members.values():
                    if is_provisional_member(member.name, _result_of(member)):
                        member.labels.add("provisional")
        for path in {each.rpartition(".")[0] for each in public_names()}:
            _list_stable_first(pkg.modules_collection[path])


def _result_of(member: Any) -> str:
    return "" if member.is_class else str(member.annotation)


def _list_stable_first(module: griffe.Module) -> None:
    if module.exports:
        module.exports.sort(key=lambda name: f"{module.path}.{name}" not in stable_names())
