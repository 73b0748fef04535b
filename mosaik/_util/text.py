"""Operations on text that the standard library lacks."""

from collections.abc import Iterable
from itertools import takewhile


def common_prefix(texts: Iterable[str]) -> str:
    """Return the longest common prefix of the texts. Python 3.15 deprecates `os.path.commonprefix`."""
    alike = takewhile(lambda column: len({*column}) == 1, zip(*texts, strict=False))
    return "".join(column[0] for column in alike)


def format_some(names: list[str]) -> str:
    """Join the first few names, and count the others."""
    return ", ".join(names[:5]) + (f" and {len(names) - 5:,} more" if names[5:] else "")
