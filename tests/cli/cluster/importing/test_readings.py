"""All cells of a column decide how its numbers and dates are read."""

import json
from datetime import date, datetime
from decimal import Decimal

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mosaik.cli.cluster.importing import survey
from tests.cli.cluster.importing.reading import open_rows, read


def file_of(cells, separator):
    return "\n".join(f'x{separator}"{cell}"' for cell in ["a", *cells]).encode()


def column(cells, of, separator, **options):
    return [a for _, a in read(file_of(cells, separator), ("x", str), ("a", of), **options)]


@pytest.mark.parametrize("step", [1, -1])
@pytest.mark.parametrize(
    ("cells", "of", "separator", "expected"),
    [
        (["776", "6,718"], int, ",", [776, 6718]),
        (["1,000", "6,718"], int, ",", [1000, 6718]),
        (["1.250", "980"], int, "\t", [1250, 980]),
        (["1.000", "1234.000"], int, ",", [1, 1234]),
        (["1.250", "980"], float, ",", [1.25, 980]),
        (["1.250", "1,250"], float, ",", [1.25, 1250]),
        (["1,250", "12,50"], float, ",", [1.25, 12.5]),
        (["1.250", "12,50"], float, "\t", [1250, 12.5]),
        (["1.250", "0.125"], float, ";", [1.25, 0.125]),
        (["1.250", " 1.234.567 ", "N/A"], Decimal | None, ";", [1250, 1234567, None]),
        (["1.250e3", "980"], float, "\t", [1250, 980]),
        (["1.250", "1,234,567"], float, "\t", [1.25, 1234567]),
        (["1,250", "1 234,500"], Decimal, ";", [1.25, 1234.5]),
        (["3/4/2012", "5/19/2006"], date, ",", [date(2012, 3, 4), date(2006, 5, 19)]),
        (
            ["3.4.2012", "19.5.2006", ""],
            date | None,
            ";",
            [date(2012, 4, 3), date(2006, 5, 19), None],
        ),
        (["3/3/2012", "2006-05-01"], date, ",", [date(2012, 3, 3), date(2006, 5, 1)]),
    ],
)
def test_only_reading_that_fits_all_cells_is_used(cells, of, separator, expected, step):
    assert column(cells[::step], of, separator) == expected[::step]


@pytest.mark.parametrize(
    ("cells", "of", "separator", "error"),
    [
        (["980", "1.250"], Decimal, "\t", "'1.250' has two readings.*comma for 1250"),
        (["980", "1.250", "1.2.3"], float, ";", "'1.250' has two readings"),
        (["980", "1,250"], float, ",", "'1,250' has two readings"),
        (["980", "1.000"], int, ",", "'1.000' has two readings"),
        (["1.5", "2", "2,5"], float, ";", "'2,5' needs --decimal-mark comma, but '1.5' in line 2"),
        (["1.799", "1,80"], float, ",", "'1,80' needs --decimal-mark comma, but '1.799'"),
        (["3/4/2012", "2/30/2012", "1-May-2006"], date, ",", "dmy for 2012-04-03, or .* mdy for"),
        (["13/2/2026 9:05", "2/13/2026"], datetime, ",", "needs --date-order mdy, but '13/2/2026"),
    ],
)
def test_column_without_one_reading_is_refused_before_its_first_row(cells, of, separator, error):
    with pytest.raises(ValueError, match=f"^a: .*{error}"):
        open_rows(file_of(cells, separator), ("x", str), ("a", of))


def test_cell_that_fits_no_reading_is_only_an_invalid_row():
    file, builder = open_rows(file_of(["1.250", "7"], ","), ("x", str), ("a", int))
    bad, good = file.rows()
    assert builder.build(*good).a == 7
    with pytest.raises(ValueError, match="--decimal-mark comma for 1250"):
        builder.build(*bad)


def test_each_column_has_its_own_reading():
    content = b"a;b;c\n1.250;1.250;1,250\n0.5;0,5;0,5"
    assert read(content, *[(it, float) for it in "abc"]) == [[1.25, 1250, 1.25], [0.5] * 3]


def test_only_column_has_no_separator_that_tells_its_decimal_mark():
    assert read(b"a\n1.250\n12,50", ("a", float)) == [[1250], [12.5]]
    with pytest.raises(ValueError, match="two readings"):
        read(b"a\n1.250\n980", ("a", float))


def test_texts_in_json_vote_whatever_other_columns_their_rows_have():
    rows = [{"day": "3/4/2012", "price": "1.250"}, {"price": 2, "Day": "5/19/2006"}]
    content = "\n".join(map(json.dumps, rows)).encode()
    found = read(content, ("day", date), ("price", Decimal), suffix="jsonl")
    assert found == [[date(2012, 3, 4), 1.25], [date(2006, 5, 19), 2]]


def test_votes_outlast_their_batch(monkeypatch):
    monkeypatch.setattr(survey, "_BATCH_SECONDS", 0)
    assert column(["1.250", "7", "0,5", "2.500"], float, ";") == [1250, 7, 0.5, 2500]


@settings(derandomize=True, max_examples=100, deadline=None)
@given(
    st.lists(st.tuples(st.integers(-(10**8), 10**8), st.integers(0, 4)), min_size=1, max_size=4),
    st.sampled_from([",.", ".,", " ,", "'."]),
    st.sampled_from([";", "\t"]),
)
def test_numbers_in_one_notation_are_read_exactly_or_not_at_all(parts, marks, separator):
    numbers = [Decimal(digits).scaleb(-places) for digits, places in parts]
    cells = [f"{it:,f}".translate(str.maketrans(",.", marks)) for it in numbers]
    meanings = set()
    for mark in ("point", "comma"):
        try:
            meanings.add(tuple(column(cells, Decimal, separator, decimal_mark=mark)))
        except ValueError:
            continue
    assert tuple(numbers) in meanings
    if len(meanings) == 1:
        assert column(cells, Decimal, separator) == numbers
    else:
        with pytest.raises(ValueError, match="two readings"):
            column(cells, Decimal, separator)
