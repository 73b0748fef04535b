#!/bin/sh
# uvloop 0.24.0, Linux: if `create_connection(ssl=...)` is cancelled just as the peer hangs up, the loop reports
# "Future exception was never retrieved" for a future that the caller cannot reach. asyncio's loop does not.
# Seen: asyncio [], uvloop [ConnectionResetError()].
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m venv "$work/venv"
"$work/venv/bin/pip" install -q uvloop==0.24.0
cd "$work"
venv/bin/python - <<'PY'
import asyncio, gc, socket, ssl, uvloop

async def reported():
    loop, errors = asyncio.get_running_loop(), []
    loop.set_exception_handler(lambda _, context: errors.append(context["exception"]))
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    for iterations in range(1, 8):
        ours, theirs = socket.socketpair()
        theirs.shutdown(socket.SHUT_WR)
        dial = loop.create_task(loop.create_connection(asyncio.Protocol, sock=ours, ssl=tls, server_hostname="a"))
        for _ in range(iterations):
            await asyncio.sleep(0)
        dial.cancel()
        await asyncio.gather(dial, return_exceptions=True)
        del dial
        await asyncio.sleep(0.02)
        gc.collect()
    return errors

plain, fast = asyncio.run(reported()), uvloop.run(reported())
print(f"asyncio {plain}, uvloop {fast}")
assert not plain and [type(error) for error in fast] == [ConnectionResetError]
PY
