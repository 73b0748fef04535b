"""The files of ``mosaik state apply``, as people save them."""

import pytest

from mosaik.cli import corrections, main

LINE = '{"attribute": "names", "key": "Zoë", "delete": true}\r\n'


@pytest.mark.parametrize(
    ("encoding", "options", "keys"),
    [
        ("utf-8-sig", [], ["Zoë"]),
        ("utf-16", [], ["Zoë"]),
        ("cp1252", ["--encoding", "windows-1252"], ["Zoë"]),
        ("cp1252", [], []),
        ("utf-16-le", [], []),
    ],
)
def test_edits_are_read_in_the_marked_or_named_encoding(
    tmp_path, monkeypatch, capsys, encoding, options, keys
):
    sent = []
    monkeypatch.setattr(corrections, "_correct", lambda edits, **_: sent.extend(edits) or 0)
    (file := tmp_path / "edits.jsonl").write_bytes(LINE.encode(encoding))
    status = main(["state", "apply", str(file), "--reason", "test", *options])
    assert (status, [each.key for each in sent]) == (0 if keys else 2, keys)
    assert ("not UTF-8; name the file's encoding" in capsys.readouterr().err) == (not keys)
