#!/bin/sh
# CPython 3.14.7, free-threaded build, module sqlite3 (needs micromamba).
#
# If a connection has cached statements that another, sleeping thread prepared, Connection.close() returns while
# the database is still open. Its write-ahead log stays, and with an exclusive lock nobody else can open it. The
# database closes only when that thread runs again. With cached_statements=0, it closes at once.
#
# Output seen:
#   cached_statements=128: after close: database is locked; after the thread has run: free
#   cached_statements=0: after close: free; after the thread has run: free
set -eu
expected=$(sed -n 's/^#   //p' "$0")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
micromamba create -q -y -p "$work/env" -c conda-forge 'python=3.14.7=*_cp314t'
cd "$work"
cat > close.py <<'PY'
import sqlite3, threading, time
from contextlib import closing

def state(path):
    with closing(sqlite3.connect(path, timeout=0)) as other:
        try:
            other.execute("SELECT * FROM t").fetchall()
        except sqlite3.OperationalError as error:
            return error
    return "free"

for cached in (128, 0):
    path, used, end = f"{cached}.db", threading.Event(), threading.Event()
    db = sqlite3.connect(path, check_same_thread=False, isolation_level=None, cached_statements=cached)

    def use():
        for statement in ("PRAGMA locking_mode=EXCLUSIVE", "PRAGMA journal_mode=WAL", "CREATE TABLE t (a)"):
            db.execute(statement).fetchall()
        used.set()
        end.wait()

    thread = threading.Thread(target=use)
    thread.start()
    used.wait()
    time.sleep(0.5)
    db.close()
    first = state(path)
    end.set()
    thread.join()
    print(f"cached_statements={cached}: after close: {first}; after the thread has run: {state(path)}")
PY
env/bin/python close.py | tee seen
[ "$(cat seen)" = "$expected" ]
