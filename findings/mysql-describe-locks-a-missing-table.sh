#!/bin/sh
# MySQL 9.6.0: inside a transaction, DESCRIBE of a table that does not exist fails, but keeps the name locked until the
# transaction ends. Another session's CREATE TABLE waits for that. SQLAlchemy's has_table sends this statement.
# Seen: error 1146, then 1205 in the other session, whose CREATE succeeds after the COMMIT. Needs micromamba.
set -eu
work=$(mktemp -d)
server=
trap '[ -z "$server" ] || { kill "$server"; wait; }; rm -rf "$work"' EXIT
micromamba create -q -y -p "$work/env" -c conda-forge mysql-server=9.6.0 mysql-client=9.6.0
mysqld="$work/env/bin/mysqld --no-defaults --user=$(id -un) --datadir=$work/data --log-error=$work/log"
mysql="$work/env/bin/mysql --no-defaults -uroot --socket=$work/socket"
$mysqld --initialize-insecure
$mysqld --socket="$work/socket" --skip-networking --loose-mysqlx=0 --lock-wait-timeout=1 &
server=$!
for _ in $(seq 120); do
    $mysql -e 'CREATE DATABASE app' 2>/dev/null && break
    sleep 1
done
$mysql --force --commands --system-command >"$work/output" 2>&1 <<SQL || true
BEGIN;
DESCRIBE app.missing;
system $mysql -e 'CREATE TABLE app.missing (n INT)'
COMMIT;
SQL
grep 'ERROR 1146' "$work/output"
grep 'ERROR 1205' "$work/output"
$mysql -e 'CREATE TABLE app.missing (n INT)'
