"""The names that a class annotates. From Python 3.14, its `__dict__` no longer has them."""

import sys
from collections.abc import Collection


def annotated_names(cls: type) -> Collection[str]:
    """Return those of the class itself, even if an annotation names something that is not defined."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format, get_annotations

        return get_annotations(cls, format=Format.FORWARDREF)
    else:
        return [*vars(cls).get("__annotations__", ())]
