#!/bin/sh
# SQLite 3.40.1 (Debian 12's libsqlite3-0, through Python's sqlite3 module; needs strace).
#
# With a rollback journal, a commit syncs the directory after it creates the journal. If that sync fails with
# EIO, SQLite ignores the error and the commit succeeds, even with synchronous=EXTRA. A failure of any other
# sync of the commit is reported, including the directory sync after the journal is deleted.
#
# Output seen:
#   SQLite 3.40.1
#   sync 1 (t.db-journal) fails: disk I/O error
#   sync 2 (dir) fails: committed
#   sync 3 (t.db-journal) fails: disk I/O error
#   sync 4 (t.db) fails: disk I/O error
#   sync 5 (dir) fails: disk I/O error
set -eu
expected=$(sed -n 's/^#   //p' "$0")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
apt-get download -qq 'libsqlite3-0=3.40.1-*' 2>/dev/null
dpkg-deb -x libsqlite3-0_*.deb lib
LD_LIBRARY_PATH=$(dirname "$(find "$work/lib" -name 'libsqlite3.so.0')")
export LD_LIBRARY_PATH
cat > commit.py <<'PY'
import sqlite3
db = sqlite3.connect("dir/t.db", isolation_level=None)
db.execute("PRAGMA synchronous = EXTRA")
try:
    db.execute("INSERT INTO t VALUES (1)")
    print("committed")
except sqlite3.Error as error:
    print(error)
PY
python=$(python3 -c 'import sys; print(sys.executable)')
"$python" -c 'import sqlite3; print("SQLite", sqlite3.sqlite_version)' > seen
for n in 1 2 3 4 5; do
    rm -rf dir && mkdir dir
    "$python" -c 'import sqlite3; sqlite3.connect("dir/t.db").execute("CREATE TABLE t (x)")'
    result=$(strace -y -o trace -e trace=fdatasync -e "inject=fdatasync:error=EIO:when=$n" "$python" commit.py)
    echo "sync $n ($(sed -n 's|.*/\([^/>]*\)>.*INJECTED.*|\1|p' trace)) fails: $result" >> seen
done
cat seen
[ "$(cat seen)" = "$expected" ]
