"""Examples in docstrings are not run, so check that the classes they call still exist."""

import builtins
import re

from tests.docs.pages import ROOT

EXAMPLE = re.compile(r"```python\n(.*?)```", re.DOTALL)
CLASS_USE = re.compile(r"(?<![\w.\"])([A-Z][a-z]\w*)[(.]\S")
DEFINITION = re.compile(r"^\s*class (\w+)", re.MULTILINE)


def test_docstring_examples_use_only_existing_classes() -> None:
    sources = {path: path.read_text() for path in (ROOT / "mosaik").rglob("*.py")}
    known = {name for source in sources.values() for name in DEFINITION.findall(source)}
    used = {
        (path.name, name)
        for path, source in sources.items()
        for example in EXAMPLE.findall(source)
        for name in CLASS_USE.findall(example)
    }
    assert used
    assert {use for use in used if use[1] not in {*known, *dir(builtins)}} == set()
