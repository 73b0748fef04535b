#!/usr/bin/env bash
# lsm-db 0.7.3 takes a short write to its log for a complete one, even with SAFETY_FULL. A disk that fills up
# causes such a write; here a limit on the size of files does. The commit returns without an error. If the
# process then ends without closing the database, that commit is gone, and so is every later one.
#
# Seen:
#   committed: a b c
#   recovered: a
set -euo pipefail
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check lsm-db==0.7.3

cat >write.py <<'PYTHON'
import os
import resource

import lsm

db = lsm.LSM("db", write_safety=lsm.SAFETY_FULL, mmap=0, multiple_processes=False)
db["a"] = "1" * 100
limits = resource.getrlimit(resource.RLIMIT_FSIZE)
resource.setrlimit(resource.RLIMIT_FSIZE, (os.path.getsize("db-log") + 50, limits[1]))
db["b"] = "2" * 100
resource.setrlimit(resource.RLIMIT_FSIZE, limits)
db["c"] = "3" * 100
print("committed:", b" ".join(db.keys()).decode(), flush=True)
os._exit(0)
PYTHON

seen=$(
	venv/bin/python write.py
	venv/bin/python -c 'import lsm; print("recovered:", b" ".join(lsm.LSM("db").keys()).decode())'
)
echo "$seen"
[[ $seen == $'committed: a b c\nrecovered: a' ]]
