"""The generated tables in the manual and the design notes."""

from tests.docs.tables import tables


def test_generated_tables_match_the_code() -> None:
    stale = [
        f"{page.name}: {name}"
        for page, name, text in tables()
        if f"<!-- {name}: begin -->\n\n{text}\n\n<!-- {name}: end -->"
        not in page.read_text("utf-8")
    ]
    assert stale == [], "run `python -m tests.docs.tables`"
