#!/bin/sh
# psycopg 3.2.0: its `binary` extra cannot be installed. The release's metadata pins
# psycopg-binary==3.2.0.dev1, although psycopg-binary 3.2.0 exists. 3.2.1 is the lowest usable 3.2.
# Seen: "No matching distribution found for psycopg-binary==3.2.0.dev1".
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m venv "$work/venv"
pip="$work/venv/bin/pip"
"$pip" install -q --no-deps psycopg==3.2.0 psycopg-binary==3.2.0
grep 'Requires-Dist: psycopg-binary' "$work"/venv/lib/*/site-packages/psycopg-3.2.0.dist-info/METADATA | grep '3\.2\.0\.dev1'
if "$pip" install -q 'psycopg[binary]==3.2.0' >"$work/log" 2>&1; then exit 1; fi
grep 'No matching distribution found for psycopg-binary==3.2.0.dev1' "$work/log"
"$pip" install -q 'psycopg[binary]==3.2.1'
