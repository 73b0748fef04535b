#!/usr/bin/env bash
# Wine 8.0 does not close a socket whose process is killed during `select` on it. Wine's server goes on
# listening on the port, so the restarted program gets error 10048 (address in use). A process that is killed
# during a non-blocking `accept` frees its port. It needs micromamba, and Wine 8.0 (Debian 12: wine, wine64).
#
# Seen, with 20 kills each:
#   accept: every port was freed
#   select: some ports stayed in use
set -euo pipefail
[[ $(wine --version 2>/dev/null) == wine-8.0\ * ]] || { echo "this needs Wine 8.0" >&2; exit 1; }
directory=$(mktemp -d)
export WINEPREFIX=$directory/prefix WINEDEBUG=-all WINEDLLOVERRIDES='mscoree,mshtml,winemenubuilder.exe,explorer.exe='
trap 'wineserver --kill || true; wineserver --wait; rm -rf "$directory"' EXIT
cd "$directory"
micromamba create --quiet --yes --prefix "$directory/python" --platform win-64 \
	--override-channels --channel conda-forge python=3.12.14 >/dev/null
rm -rf python/lib # Wine would confuse it with Lib.
mkdir prefix
wineserver --persistent=60 2>/dev/null
wine winecfg -v win10 >/dev/null 2>&1

cat >listen.py <<'PYTHON'
import contextlib
import select
import socket
import sys

listener = socket.create_server(("127.0.0.1", 0))
listener.setblocking(False)
print(listener.getsockname()[1], flush=True)
while sys.argv[1] == "select":
    select.select([listener], [], [], 0)
while True:
    with contextlib.suppress(BlockingIOError):
        listener.accept()
PYTHON

cat >kill.py <<'PYTHON'
import socket
import time
from subprocess import PIPE, Popen


def port_after_kill(call):
    command = ["wine", "python/python.exe", "-S", "listen.py", call]
    with Popen(command, stdin=PIPE, stdout=PIPE, stderr=PIPE) as child:
        port = int(child.stdout.readline())
        time.sleep(0.1)
        child.kill()
    return port


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


for call in ("accept", "select"):
    ports = [port_after_kill(call) for _ in range(20)]
    time.sleep(5)
    print(f"{call}:", "some ports stayed in use" if any(map(is_listening, ports)) else "every port was freed")
PYTHON

seen=$(python3 kill.py)
echo "$seen"
[[ $seen == $'accept: every port was freed\nselect: some ports stayed in use' ]]
