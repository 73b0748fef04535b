#!/bin/sh
# etcd 3.4.23 (Debian 12): a watch may start at the compacted revision, but if that revision deleted a key, the
# watch silently skips the DELETE event. It is not canceled. A PUT at the compacted revision is delivered.
# Seen, for put a (2), delete a (3), put b (4) and a watch from 3: revisions 3 4 before compacting to 3, only 4
# afterwards. Needs apt and curl.
set -eu
work=$(mktemp -d)
server=
trap '[ -z "$server" ] || kill "$server"; rm -rf "$work"' EXIT
(cd "$work" && apt-get download -qq "etcd-server=3.4.23-*" && dpkg -x etcd-server_*.deb .)
url=http://127.0.0.1:19543
"$work/usr/bin/etcd" --data-dir "$work/data" --listen-client-urls $url --advertise-client-urls $url \
	--listen-peer-urls http://127.0.0.1:19544 2>"$work/log" &
server=$!
post() { curl -s --noproxy "*" --retry 20 --retry-delay 1 --retry-connrefused "$url/v3/$1" -d "$2"; echo; }
post kv/put '{"key":"YQ=="}' >/dev/null
post kv/deleterange '{"key":"YQ=="}' >/dev/null
post kv/put '{"key":"Yg=="}' >/dev/null
watch() {
	curl -sN --noproxy "*" -m 3 "$url/v3/watch" -d '{"create_request":{"key":"YQ==","range_end":"eg==","start_revision":3}}' |
		grep -oE '"mod_revision":"[0-9]+"|canceled' | tr -d '":' | xargs
}
before=$(watch)
post kv/compaction '{"revision":3,"physical":true}' >/dev/null
after=$(watch)
echo "before: $before; after: $after"
[ "$before; $after" = "mod_revision3 mod_revision4; mod_revision4" ]
