"""Planted bugs that replace a piece of source text, for a clause or a statement that has no name of its own.

A rename within the function breaks such a bug, so only ``tests/consensus`` may have them. They raise
`LookupError` if the text no longer matches.
"""

import inspect
import re
import textwrap
from types import CodeType
from typing import NamedTuple

import pytest

from tests.planting import Target, function_of


class Edit(NamedTuple):
    """The source text ``wrong`` instead of ``right``, in the body of ``target``."""

    target: Target
    right: str
    wrong: str

    def plant(self, patch: pytest.MonkeyPatch) -> None:
        # By this call, `tests.mutation` knows the tests that plant a bug.
        function = function_of(self.target)
        source = textwrap.dedent(inspect.getsource(function))
        if source.count(self.right) != 1:
            # An AssertionError would look like a bug that was caught.
            raise LookupError(
                f"{function.__qualname__} no longer contains {self.right!r} exactly once; "
                "move the bug to where the rule is implemented now"
            )
        source = source.replace(self.right, self.wrong)
        # Outside its class, the compiler would not expand a private name such as `self.__db`.
        owner = function.__qualname__.partition(".")[0].lstrip("_")
        source = re.sub(r"\bself\.(__\w+)\b(?<!__)", rf"self._{owner}\1", source)
        compiled = compile(source, function.__code__.co_filename, "exec")
        codes = [each for each in compiled.co_consts if isinstance(each, CodeType)]
        (code,) = [each for each in codes if each.co_name == function.__name__]
        patch.setattr(function, "__code__", code)


def edits(target: Target, right: str, wrong: str) -> Edit:
    """Replace the only occurrence of ``right`` in a function's source."""
    return Edit(target, right, wrong)
