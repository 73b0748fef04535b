#!/bin/sh
# Redis 7.0.15 (Debian 12's redis-tools; needs the libraries that it depends on).
#
# If the append-only file ends in the middle of a command of a transaction, Redis cuts off only that command.
# The MULTI and the earlier commands stay in the file. That start does not run them, but the EXEC of the next
# transaction completes them, so the following start applies half of the torn transaction.
#
# Output seen:
#   first start: a= b=
#   second start: a=1 b=
set -eu
expected=$(sed -n 's/^#   //p' "$0")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
apt-get download -qq 'redis-tools=5:7.0.15-*' 2>/dev/null
dpkg-deb -x redis-tools_*.deb package
# Debian's redis-server is a link to this program, which acts by the name that it is called with.
ln -s redis-check-rdb package/usr/bin/redis-server
PATH=$work/package/usr/bin:$PATH
start() {
    timeout 30 redis-server --port 0 --unixsocket "$work/socket" --dir . --save '' \
        --appendonly yes --appendfsync always >> log &
    for _ in $(seq 100); do
        [ "$(redis-cli -s socket ping 2>/dev/null)" = PONG ] && break
        sleep 0.1
    done
}
stop() {
    redis-cli -s socket shutdown
    wait
}
show() {
    echo "$1 start: a=$(redis-cli -s socket get a) b=$(redis-cli -s socket get b)" >> seen
}
start
printf 'MULTI\nSET a 1\nSET b 1\nEXEC\n' | redis-cli -s socket >> log
stop
truncate -s -18 appendonlydir/*.incr.aof # the EXEC, and the end of "SET b 1"
start
show first
printf 'MULTI\nSET c 1\nSET d 1\nEXEC\n' | redis-cli -s socket >> log
stop
start
show second
stop
cat seen
[ "$(cat seen)" = "$expected" ]
