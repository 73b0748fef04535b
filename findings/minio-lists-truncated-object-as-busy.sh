#!/bin/sh
# MinIO 2025-01-20, one drive: an object whose data file has lost its contents is still listed at its full size, and
# a GET answers 503 SlowDownRead. So a permanent loss looks like throttling, which a client retries.
# Seen: <Size>3000000</Size>, status 503, <Code>SlowDownRead</Code>. Needs micromamba and curl 7.75 or newer.
set -eu
work=$(mktemp -d)
server=
trap '[ -z "$server" ] || { kill "$server"; wait; }; rm -rf "$work"' EXIT
micromamba create -q -y -p "$work/env" -c conda-forge minio-server=2025.01.20.14.49.07
mkdir -p "$work/root/bucket"
MINIO_UPDATE=off MINIO_BROWSER=off MINIO_ROOT_USER=testkey MINIO_ROOT_PASSWORD=testsecret \
    "$work/env/bin/minio" server "$work/root" --certs-dir "$work/certs" --address 127.0.0.1:19534 >/dev/null 2>&1 &
server=$!
bucket=http://127.0.0.1:19534/bucket
s3() {
    curl -s --aws-sigv4 aws:amz:us-east-1:s3 -u testkey:testsecret -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' "$@"
}
head -c 3000000 /dev/zero >"$work/object"
s3 -f --retry 10 --retry-all-errors -T "$work/object" "$bucket/object"
truncate -s 0 "$work"/root/bucket/object/*/part.1
s3 "$bucket" | grep -o '<Size>3000000</Size>'
s3 -i "$bucket/object" >"$work/response"
grep '^HTTP/1.1 503' "$work/response"
grep -o '<Code>SlowDownRead</Code>' "$work/response"
