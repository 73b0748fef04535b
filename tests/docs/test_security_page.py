"""The page of security claims names a test for each, and those tests exist."""

import re

from tests.docs.pages import ROOT

TEXT = (ROOT / "design/security.md").read_text()


def test_every_named_test_exists() -> None:
    named = re.findall(r"`(tests/[\w/]+\.py)::(\w+)`", TEXT)
    assert len(named) == TEXT.count("::test_") > 20
    missing = [
        (path, name) for path, name in named if f"def {name}(" not in (ROOT / path).read_text()
    ]
    assert missing == []


def test_every_listed_claim_names_a_test() -> None:
    lists = re.findall(r"\*\*cannot\*\*:\n\n((?:.+\n)+)", TEXT)
    claims = [claim for each in lists for claim in re.split(r"\n(?=- )", each)]
    assert claims
    assert [claim for claim in claims if "::test_" not in claim] == []
