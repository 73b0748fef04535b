#!/bin/sh
# etcd 3.4.23 (Debian 12): a Txn that deletes a range and puts a key in it is refused as a duplicate key, but not if
# the range has no upper bound (range_end "\0"). Then both writes are applied, in one revision.
# Seen, for delete [a, z) + put b: "duplicate key given in txn request". For delete [a, \0) + put b: succeeded.
# Needs apt and curl.
set -eu
work=$(mktemp -d)
server=
trap '[ -z "$server" ] || kill "$server"; rm -rf "$work"' EXIT
(cd "$work" && apt-get download -qq "etcd-server=3.4.23-*" && dpkg -x etcd-server_*.deb .)
url=http://127.0.0.1:19545
"$work/usr/bin/etcd" --data-dir "$work/data" --listen-client-urls $url --advertise-client-urls $url \
	--listen-peer-urls http://127.0.0.1:19546 2>"$work/log" &
server=$!
post() { curl -s --noproxy "*" --retry 20 --retry-delay 1 --retry-connrefused "$url/v3/$1" -d "$2"; echo; }
txn() { post kv/txn '{"success":[{"request_delete_range":{"key":"YQ==","range_end":"'"$1"'"}},{"request_put":{"key":"Yg=="}}]}'; }
txn eg== | grep 'duplicate key given in txn request'
txn AA== | grep '"succeeded":true'
