"""CSV and JSON Lines files, as people save them."""

from io import BytesIO

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mosaik.admin.state.export.columns import Heading, Kind
from mosaik.admin.state.export.formats import write_csv
from mosaik.cli.cluster.importing.files import base
from mosaik.protocol.calls.cells.limits import MAX_ROW_SIZE, MAX_VALUES
from tests.cli.cluster.importing.reading import open_rows, read

ARGUMENTS = ("full_name", str), ("age", int)
ROWS = [["Zoë", 7], ["a;b", 8]]
CLEAN = "full_name,age\nZoë,7\na;b,8\n"
LINES = '{"full_name": "Zoë", "age": 7}\r\n \r\n\ufeff{"Age": 8, "Full Name": "a;b"}'


@pytest.mark.parametrize(
    "text",
    [
        CLEAN.replace("\n", "\r"),
        CLEAN.replace("\n", ",\r\n"),
        CLEAN.replace(",", "\t"),
        CLEAN.replace(",", ", "),
        'sep=;\n"Full Name";"AGE "\n"Zoë";"7"\n"";""\n"a;b";"8"',
        f"Age\nExported by,ann\n\n{CLEAN} \n,\n",
        '"full_name","age"\nZoë,7\n\ufeff"Full_Name","Age"\na;b,8',
    ],
)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_saved_csv_gives_the_rows_of_the_clean_file(monkeypatch, text, encoding):
    monkeypatch.setattr(base, "_READ_BYTES", 3)
    assert read(text.encode(encoding), *ARGUMENTS) == ROWS


def test_options_settle_what_a_file_does_not_say():
    assert read(CLEAN.encode("cp1252"), *ARGUMENTS, encoding="windows-1252") == ROWS
    content = ",full_name,age,Note\n0,Zoë,7,x\n1,a;b,8,".encode()
    assert read(content, *ARGUMENTS, ignore_column=("", "note")) == ROWS


def test_json_lines_in_utf_16_give_the_rows_of_the_clean_file():
    assert read(LINES.encode("utf-16"), *ARGUMENTS, suffix="jsonl") == ROWS


def test_rows_without_data_are_counted_and_bad_rows_do_not_hide_later_ones(monkeypatch):
    monkeypatch.setattr(base, "_READ_BYTES", 1)
    content = b'Title\r\na,b\r\n,\r\n"x"y,1\r\n\xe9,2\r\nA,B\r\n"p\r\nq",3\r\nr,4'
    file, _ = open_rows(content, ("a", str), ("b", int))
    rows = [(file.position, isinstance(row, ValueError) or row[1]) for row in file.rows()]
    assert rows == [(4, True), (5, True), (7, ["p\r\nq", "3"]), (9, ["r", "4"])]
    assert file.skipped == {"title line": 1, "empty row": 1, "repeated header": 1}


@pytest.mark.parametrize(
    ("content", "error"),
    [
        (b"", "the file is empty"),
        (b"ann,7\n", "no line at the top names the columns"),
        (b"ann,7\nfull_name,age\nbob,8", "line 1 looks like a row"),
        (b"full_name,aeg\n", "unknown column 'aeg'; call takes the columns: full_name, age"),
        (b"age,age\n1,2", "2 columns have the name"),
        (b"Age,AGE\n1,2", "2 columns have the name"),
        (b"full_name,age,\nann,7,x", "column 3 has a value but no name"),
        (b"full_name,age\nann,7,5", "has 3 cells.*decimal comma"),
        (b"full_name,age\nage,full_name", "in another order"),
        (b'full_name,age\n"open,7\n', "check the quotes"),
        (CLEAN.encode("cp1252"), "not UTF-8.*--encoding"),
        (CLEAN.encode("utf-16-le"), "not UTF-8.*--encoding"),
        (CLEAN.encode("utf-16")[:-1], "cut off"),
        (LINES[:30].encode("cp1252"), "not UTF-8.*--encoding"),
        (b"{\0}\0", "not UTF-8.*--encoding"),
    ],
)
def test_file_that_would_need_a_guess_is_refused(content, error):
    with pytest.raises(ValueError, match=error):
        read(content, *ARGUMENTS, suffix="jsonl" if content.startswith(b"{") else "csv")


@pytest.mark.parametrize(
    ("start", "part", "count", "end", "error"),
    [
        (b"a\n", b"x", MAX_ROW_SIZE, b"\n", "8 MiB"),
        (b"a\n", b'"x",', MAX_VALUES, b"\n", "100,000 values"),
        (b'a\n"[', b"[],", MAX_VALUES // 2, b'[]]"', "100,000 values"),
        (b'{"a": [', b"0,", MAX_VALUES, b"0]}", "100,000 values"),
    ],
)
def test_oversized_row_is_refused(start, part, count, end, error):
    suffix = "jsonl" if start.startswith(b"{") else "csv"
    with pytest.raises(ValueError, match=f"the limit of {error}"):
        read(start + part * count + end, ("a", list), suffix=suffix)


def test_commas_within_a_text_are_no_values():
    text = "," * 2 * MAX_VALUES
    assert read(f'a\n"{text}"'.encode(), ("a", str)) == [[text]]
    assert read(f'{{"a": ["\\"{text}"]}}'.encode(), ("a", list), suffix="jsonl") == [[[f'"{text}']]]


def test_json_line_after_an_oversized_one_is_read():
    content = b'{"a": "' + b"x" * (MAX_ROW_SIZE + 200_000) + b'"}\n{"a": "y"}'
    file, builder = open_rows(content, ("a", str), suffix="jsonl")
    error, row = file.rows()
    assert "the limit of 8 MiB" in str(error)
    assert builder.build(*row).a == "y"


CELLS = st.sampled_from([None, "key", "_key", "Value", r"\N"]) | st.text(
    "'=-\t\r\n ,;\"x", max_size=3
)


@pytest.mark.slow
@settings(derandomize=True, max_examples=150, deadline=None)
@given(st.lists(st.tuples(CELLS, CELLS), max_size=6), st.sampled_from([1, 2]), st.booleans())
def test_exported_csv_imports_as_the_same_texts(rows, width, raw):
    rows = [[*row[:width]] for row in (*rows, (None, None), ("_key", "value"), ("", ""))]
    headings = [Heading(name, Kind.TEXT, 0, False) for name in ("_key", "value")[:width]]
    write_csv(file := BytesIO(), headings, [[*map(list, zip(*rows, strict=True))]], raw=raw)
    arguments = [(name, str | None) for name in ("key", "value")[:width]]
    assert read(file.getvalue(), *arguments, raw=raw) == rows


@pytest.mark.parametrize("rows", [b'"a,1\nb,2\n"c",3\n', b'"a,1\nb,2\n', b'"a,1\nb,2"\nc,3'])
def test_broken_record_of_several_lines_cannot_be_passed(rows):
    file, _ = open_rows(b"full_name,age\n" + rows, *ARGUMENTS)
    with pytest.raises(base.UnreadableFile, match="joins the lines up to"):
        next(file.rows())


@pytest.mark.parametrize("end", ["", ",", ";"])
def test_row_that_equals_the_only_column_name_is_data(end):
    words = ["123456", "password", "Password", "pass-word"]
    content = "".join(f"{word}{end}\n" for word in ["password", *words])
    assert read(content.encode(), ("password", str)) == [[word] for word in words]


def test_list_without_a_header_does_not_lose_its_first_rows_as_a_title():
    with pytest.raises(ValueError, match="line 1 looks like a row, but the header is on line 2"):
        read(b"123456\npassword\nqwerty\n", ("password", str))
    assert read(b"Banned\n\npassword\nqwerty\n", ("password", str)) == [["qwerty"]]


def test_unicode_text_of_a_spreadsheet_is_csv():
    assert read(CLEAN.replace(",", "\t").encode("utf-16"), *ARGUMENTS, suffix="txt") == ROWS
