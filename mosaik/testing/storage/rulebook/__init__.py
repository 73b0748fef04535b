"""The conformance rules, one module per family. Importing this package registers them."""

from collections.abc import Sequence
from importlib import import_module
from pkgutil import iter_modules

from mosaik.testing.storage.registry import Guarantee, Rule, registered_rules

__all__ = ["rules"]

for _module in iter_modules(__path__):
    import_module(f"{__name__}.{_module.name}")


def rules(guarantee: Guarantee | None = None) -> Sequence[Rule]:
    """Return the conformance rules, sorted by guarantee and then by id.

    Args:
        guarantee: Return only the rules of this guarantee. By default all rules are returned.
    """
    selected = [each for each in registered_rules() if guarantee in {None, each.guarantee}]
    return sorted(selected, key=lambda each: (list(Guarantee).index(each.guarantee), each.id))
