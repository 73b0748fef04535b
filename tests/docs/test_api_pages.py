"""The pages of the API reference are stubs in a clone, so each says how to see its content."""

from pathlib import Path

import pytest

from tests.docs.pages import DOCS


@pytest.mark.parametrize(
    "page", sorted(DOCS.glob("reference/api/*.md")), ids=lambda page: page.stem
)
def test_stub_names_the_page_that_is_built_from_it(page: Path) -> None:
    advice = f"run `make docs` and open `.mosaik/site/reference/api/{page.stem}.html`"
    assert advice in page.read_text()
