"""Parquet files of other writers."""

from datetime import UTC, date, datetime, time, timedelta
from io import BytesIO
from uuid import UUID

import pytest

from tests.cli.cluster.importing.reading import Dog, open_rows, read

arrow = pytest.importorskip("pyarrow")
parquet = pytest.importorskip("pyarrow.parquet")


def written(array, **options):
    parquet.write_table(arrow.table({"a": array}), file := BytesIO(), **options)
    return file.getvalue()


def test_parquet_of_another_writer_is_read_by_the_declared_types(tmp_path):
    columns = (
        "1.5 a, [{'name': 'rex'}] b, MAP {1: DATE '2026-03-01'} c, '[1]'::JSON d, "
        f"['{UUID(int=7)}'::UUID] e, MAP {{'k': 'v'}} f, 'x'::BLOB g"
    )
    with pytest.importorskip("duckdb").connect(config={"threads": 1}) as database:
        database.sql(f"COPY (SELECT {columns} FROM range(99)) TO '{tmp_path / 'a.parquet'}'")
    content = (tmp_path / "a.parquet").read_bytes()
    types = [float, list[Dog], dict[int, date], set[int], list[UUID], dict[str, str]]
    arguments = [*zip("abcdef", types, strict=True)]
    rows = read(content, *arguments, ("g", bytes), suffix="parquet")
    row = [1.5, [Dog("rex")], {1: date(2026, 3, 1)}, {1}, [UUID(int=7)], {"k": "v"}, b"x"]
    assert rows == 99 * [row]
    with pytest.raises(ValueError, match="g: the file has bytes"):
        read(content, *arguments, ("g", str), suffix="parquet")


@pytest.mark.parametrize(
    ("of", "expected"),
    [
        (arrow.timestamp("ns", "UTC"), datetime(1970, 1, 1, 0, 0, 0, 1, UTC)),
        (arrow.time64("ns"), time(0, 0, 0, 1)),
        (arrow.duration("ns"), timedelta(microseconds=1)),
    ],
)
@pytest.mark.parametrize("is_nested", [False, True])
def test_nanoseconds_are_refused_only_in_the_rows_that_have_them(of, expected, is_nested):
    array, declared = arrow.array([1000, 1001, 1000], of), type(expected)
    if is_nested:
        array = arrow.ListArray.from_arrays([0, 1, 2, 3], array)
        declared, expected = list[declared], [expected]
    file, builder = open_rows(written(array), ("a", declared), suffix="parquet")
    first, second, third = file.rows()
    assert builder.build(*first).a == builder.build(*third).a == expected
    assert "a: the time has nanoseconds" in str(second)


@pytest.mark.parametrize("of", [arrow.string(), arrow.large_string(), arrow.string_view()])
@pytest.mark.parametrize("encoding", [None, "PLAIN", "DELTA_BYTE_ARRAY", "DELTA_LENGTH_BYTE_ARRAY"])
def test_texts_are_read_in_each_encoding(of, encoding):
    texts = ["a", None, "ab", "a"]
    content = written(arrow.array(texts, of), use_dictionary=not encoding, column_encoding=encoding)
    assert read(content, ("a", str | None), suffix="parquet") == [[each] for each in texts]


def test_text_that_rows_share_is_not_expanded_for_all_of_them():
    texts = arrow.DictionaryArray.from_arrays([0] * 256, ["x" * (1 << 20)])
    options = {"store_schema": False, "dictionary_pagesize_limit": 1 << 22}
    content = written(texts, **options)
    before = arrow.total_allocated_bytes()
    rows = open_rows(content, ("a", str), suffix="parquet")[0].rows()
    assert len(next(rows)[1][0]) == 1 << 20
    assert arrow.total_allocated_bytes() - before < 32 << 20

    content = written(arrow.ListArray.from_arrays([0, 255, 256], texts), **options)
    large, small = open_rows(content, ("a", list[str]), suffix="parquet")[0].rows()
    assert "exceeds the limit of 8 MiB" in str(large)
    assert len(small[1][0]) == 1


@pytest.mark.parametrize(("of", "exact"), [("float32", 2**24), ("float64", 2**53)])
def test_whole_float_is_an_int_unless_it_may_have_lost_digits(of, exact):
    content = written(arrow.array([exact - 1.0, 0.0, None, float("nan")], of))
    assert read(content, ("a", int | None), suffix="parquet") == [[exact - 1], [0], [None], [None]]
    content = written(arrow.array([float(exact)], of))
    assert read(content, ("a", float), suffix="parquet") == [[exact]]
    with pytest.raises(ValueError, match=r"lost digits|Expected `int`"):
        read(content, ("a", int), suffix="parquet")


def test_typed_columns_are_read_only_once():
    file, _ = open_rows(written([date(2012, 3, 4)]), ("a", date), suffix="parquet")
    assert not file.may_vote()


@pytest.mark.parametrize("of", ["string", "large_string"])
@pytest.mark.parametrize("is_dictionary", [False, True])
def test_texts_vote_on_the_order_of_dates(of, is_dictionary):
    texts = arrow.array(["3/4/2012", "5/19/2006"], of)
    content = written(texts.dictionary_encode() if is_dictionary else texts)
    assert read(content, ("a", date), suffix="parquet") == [[date(2012, 3, 4)], [date(2006, 5, 19)]]


def test_two_columns_of_one_name_are_refused():
    parquet.write_table(arrow.table([[1], [2]], names=["a", "a"]), file := BytesIO())
    with pytest.raises(ValueError, match="2 columns have the name"):
        read(file.getvalue(), ("a", int), suffix="parquet")
