"""The command line on 20,000 records, beside scripts that do the same on an SQLite file."""

import csv
import json
from collections.abc import Callable
from dataclasses import astuple
from functools import partial
from itertools import count
from pathlib import Path
from typing import Final

from bench.features.orders import fields_of, new_orders
from bench.features.programs import mosaik_node, python, script
from bench.features.row import Row, Rows

_SIZE: Final = 20_000
_MACHINE: Final = "bench.features.orders:Orders"
_OPEN: Final = """
import csv, json, sqlite3, sys
db = sqlite3.connect("base.db")
def show(clauses=""):
    for row in db.execute(f"SELECT * FROM o {clauses}"):
        print(json.dumps(dict(zip(("id", "customer", "status", "cents"), row))))
"""
_IMPORT: Final = """
db.execute("CREATE TABLE IF NOT EXISTS o (id INTEGER PRIMARY KEY, customer, status, cents INT)")
with db:
    rows = [*csv.reader(open("orders.csv"))][1:]
    print(db.executemany("INSERT INTO o VALUES (?, ?, ?, ?)", rows).rowcount, "rows applied")
"""
_EXPORT: Final = "csv.writer(open('base.csv', 'w')).writerows(db.execute('SELECT * FROM o'))"
_COPY: Final = "db.backup(db := sqlite3.connect('copy.db'))"
_VERIFY: Final = "print(*db.execute('PRAGMA integrity_check').fetchone())"
_mosaik: Final = partial(python, "-m", "mosaik")


def _row(name: str, arguments: str, code: str, check: Callable[[str, str], object]) -> Row:
    """``NEW`` in the arguments becomes a path that does not exist yet: first ``NAME.0``."""
    paths = (str(Path(f"{name}.{number}").resolve()) for number in count())
    baseline = partial(python, script(f"base-{name}", _OPEN + code))

    def work() -> str:
        return _mosaik(
            *(it.replace("NEW", next(paths)) if "NEW" in it else it for it in arguments.split())
        )

    return Row(name, work, baseline, "script on sqlite3", check)


def _records(number: int) -> Callable[[str, str], bool]:
    return lambda ours, theirs: ours.count('"cents"') == theirs.count('"cents"') == number


def _says(text: str, other: str) -> Callable[[str, str], bool]:
    return lambda ours, theirs: text in ours.replace(",", "") and other in theirs


def _was_exported(*_: str) -> bool:
    files = "state-export-20k.0/orders.csv", "base.csv"
    return all(Path(each).read_text().count(",paid,") == _SIZE * 99 // 100 for each in files)


def _was_dumped(*outputs: str) -> bool:
    return all(each.count('"cents"') >= _SIZE for each in outputs)


async def rows() -> Rows:
    starts = count(0, _SIZE)

    def write_new_orders() -> None:
        with Path("orders.csv").open("w", newline="") as file:
            orders = map(astuple, new_orders(_SIZE, next(starts)))
            csv.writer(file).writerows([[*fields_of(0)], *orders])

    applied = _says(f"{_SIZE} rows applied", f"{_SIZE} rows applied")
    importing = _row("import-20k", "execute put --rows orders.csv", _IMPORT, applied)
    importing = importing._replace(prepare=write_new_orders)
    one, every = "show('WHERE id = 7')", "show()"
    order = json.dumps({"order": fields_of(8) | {"status": "void"}}, separators=(",", ":"))
    update = (
        "db.execute('UPDATE o SET status = ? WHERE id = 8', ['void']); db.commit(); print('ok')"
    )

    def was_updated(_: str, theirs: str) -> bool:
        return "ok" in theirs and "void" in _mosaik("query", "get", '{"id":8}')

    def is_backup(_: str, theirs: str) -> bool:
        return "ok" in theirs and "restored" in _mosaik("drill", "backup-20k.0")

    async with mosaik_node(_MACHINE):
        await importing.verify()
        _mosaik("backup", "orders.backup")
        yield _row("status", "status", one, _says("leader", "cents"))
        yield _row("query", 'query get {"id":7}', one, _records(1))
        yield _row("query-20k", f'query first {{"count":{_SIZE}}}', every, _records(_SIZE))
        yield _row("state-show-row", "state show orders 7", one, _records(1))
        where = "state show orders --where cents=7", "show('WHERE cents = 7')"
        yield _row("state-where-20k", *where, _records(2))
        yield _row("state-export-20k", "state export NEW --format csv", _EXPORT, _was_exported)
        scan = "show('WHERE +id = 7')"  # Like the log, it has no index to use.
        yield _row("state-history-row", "state history orders 7", scan, _says("orders[7]", "cents"))
        yield _row("backup-20k", "backup NEW", f"{_COPY}; print('ok')", is_backup)
        yield _row(
            "drill-20k", "drill orders.backup", f"{_COPY}; {_VERIFY}", _says("restored", "ok")
        )
        yield _row("execute", f"execute put {order}", update, was_updated)
    yield _row("log-dump-20k", "log dump orders.backup --json", every, _was_dumped)
    yield _row("log-verify", "log verify", _VERIFY, _says("all intact", "ok"))
    yield _row(
        "log-copy", "log copy sqlite sqlite://NEW", f"{_COPY}; {_VERIFY}", _says("verified", "ok")
    )
    async with mosaik_node(_MACHINE):  # Imports come last, because each one adds to the state.
        _mosaik("query", "get", '{"id":7}')
        yield importing
