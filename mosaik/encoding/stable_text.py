"""A `repr` for schemas, which is the same on every version of Python.

`repr` escapes each character that the interpreter's Unicode table lacks, and that table grows with each
version. Schemas and group ids spell text as Python 3.14 does, whose table is that of Unicode 16.
"""

import re
from typing import Final

#: The printable characters that later versions of Unicode have added. A test fails on a Python that has more.
_NEWER: Final = re.compile(
    r"["
    r"\u088f\u0c5c\u0cdc\u1acf-\u1add\u1ae0-\u1aeb\u20c1\u2b96\ua7ce-\ua7cf\ua7d2\ua7d4\ua7f1"
    r"\ufbc3-\ufbd2\ufd90-\ufd91\ufdc8-\ufdce\U00010940-\U00010959\U00010ec5-\U00010ec7"
    r"\U00010ed0-\U00010ed8\U00010efa-\U00010efb\U00011b60-\U00011b67\U00011db0-\U00011ddb"
    r"\U00011de0-\U00011de9\U00016ea0-\U00016eb8\U00016ebb-\U00016ed3\U00016ff2-\U00016ff6"
    r"\U000187f8-\U000187ff\U00018d09-\U00018d1e\U00018d80-\U00018df2\U0001ccfa-\U0001ccfc"
    r"\U0001ceba-\U0001ced0\U0001cee0-\U0001cef0\U0001e6c0-\U0001e6de\U0001e6e0-\U0001e6f5"
    r"\U0001e6fe-\U0001e6ff\U0001f6d8\U0001f777-\U0001f77a\U0001f8d0-\U0001f8d8\U0001fa54-\U0001fa57"
    r"\U0001fa8a\U0001fa8e\U0001fac8\U0001facd\U0001faea\U0001faef\U0001fbfa\U0002b73a-\U0002b73f"
    r"\U0002cea2-\U0002cead\U000323b0-\U00033479"
    r"]"
)
#: An escaped backslash is matched too, so that it never counts as the start of an escape.
_SPELLING: Final = re.compile(r"\\\\|\\(u[0-9a-f]{4}|U00(?:0[0-9a-f]|10)[0-9a-f]{4})|[^\x00-\xff]")


def stable_repr(value: object) -> str:
    """Return the `repr` that a value has on Python 3.14."""
    text = repr(value)
    return _NEWER.sub(_escape, text)


def respelled(text: str) -> str:
    """Convert a `repr` that any version of Python has written to the one that Python 3.14 writes."""
    return _SPELLING.sub(_respell, text)


def _escape(found: re.Match[str]) -> str:
    return ascii(found[0])[1:-1]


def _respell(found: re.Match[str]) -> str:
    char = chr(int(found[1][1:], 16)) if found[1] else found[0]
    return ascii(char)[1:-1] if _NEWER.match(char) or not char.isprintable() else char
