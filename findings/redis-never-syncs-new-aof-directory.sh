#!/bin/sh
# Redis 7.0.15 (Debian 12's redis-server; needs strace).
#
# On its first start with appendonly=yes, Redis creates appendonlydir. It syncs that directory and the files in
# it, but never the parent that holds its name, even with appendfsync=always. By POSIX, a power failure can then
# remove the whole log with acknowledged writes. With `appenddirname .` there is no new directory.
#
# Output seen:
#   Redis server v=7.0.15
#   OK
#   mkdir appendonlydir
#   synced: data/appendonlydir
#   synced: data/appendonlydir/appendonly.aof.1.incr.aof
#   synced: data/appendonlydir/temp-appendonly.aof.manifest
#   synced: data/temp-rewriteaof-PID.aof
set -eu
expected=$(sed -n 's/^#   //p' "$0")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir data
redis-server --version | cut -d' ' -f1-3 > seen
timeout 30 strace -f -y -o trace -e trace=fsync,fdatasync,syncfs,sync,mkdir,mkdirat \
    redis-server --port 0 --unixsocket "$work/socket" --dir data --save '' \
    --appendonly yes --appendfsync always > log &
for _ in $(seq 100); do
    [ "$(redis-cli -s socket ping 2>/dev/null)" = PONG ] && break
    sleep 0.1
done
redis-cli -s socket set key value >> seen
redis-cli -s socket shutdown
wait
sed -n 's/.*mkdir.*"\(.*\)".*/mkdir \1/p' trace >> seen
sed -n "s|.*sync([0-9]*<$work/\([^>]*\)>.*|synced: \1|p" trace | sed 's/-[0-9]*\.aof/-PID.aof/' | LC_ALL=C sort -u >> seen
cat seen
[ "$(cat seen)" = "$expected" ]
