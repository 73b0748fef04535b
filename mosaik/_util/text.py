"""Operations on text that the standard library lacks."""

from collections.abc import Iterable
from itertools import takewhile


def common_prefix(texts: Iterable[str]) -> str:
    """Return the longest common prefix of the texts. Python 3.15 deprecates `os.path.commonprefix`."""
    alike = takewhile(lambda column: len({*column}) == 1, zip(*texts, strict=False))
    return "".join(column[0] for column in alike)
