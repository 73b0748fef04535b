#!/bin/sh
# rclone 1.73.3, `serve s3`: a GET with a Range header returns the range with status 200 instead of 206
# (RFC 9110 §15.3.7). obstore 0.12.1 therefore fails every ranged read with "Received non-partial response".
# Seen: status 200, Content-Range: bytes 1-2/7, body "12". Needs micromamba and curl.
set -eu
work=$(mktemp -d)
server=
trap '[ -z "$server" ] || kill "$server"; rm -rf "$work"' EXIT
micromamba create -q -y -p "$work/env" -c conda-forge rclone=1.73.3
mkdir -p "$work/root/bucket"
printf 0123456 >"$work/root/bucket/object"
"$work/env/bin/rclone" serve s3 "$work/root" --config /dev/null --addr 127.0.0.1:19533 -q &
server=$!
curl -si --retry 10 --retry-connrefused -r 1-2 http://127.0.0.1:19533/bucket/object >"$work/response"
grep -E '^(HTTP|Content-Range|12)' "$work/response"
grep -q '^HTTP/1.1 200' "$work/response"
grep -q '^Content-Range: bytes 1-2/7' "$work/response"
