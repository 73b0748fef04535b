#!/bin/sh
# uvloop 0.24.0, Linux: `sock_connect` to a numeric address starts libuv's four pool threads, for a lookup that
# asyncio's loop skips.
# Seen: new threads: asyncio 0, uvloop 4.
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m venv "$work/venv"
"$work/venv/bin/pip" install -q uvloop==0.24.0
cd "$work"
venv/bin/python - <<'PY'
import asyncio, os, socket, uvloop

async def new_threads():
    with socket.create_server(("127.0.0.1", 0)) as server, socket.socket() as client:
        client.setblocking(False)
        before = len(os.listdir("/proc/self/task"))
        await asyncio.get_running_loop().sock_connect(client, server.getsockname())
        return len(os.listdir("/proc/self/task")) - before

seen = asyncio.run(new_threads()), uvloop.run(new_threads())
print("new threads: asyncio %d, uvloop %d" % seen)
assert seen == (0, 4)
PY
