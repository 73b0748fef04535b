#!/usr/bin/env bash
# Wine 8.0 does not remove a deleted hard link while the file is open under another name, although that handle
# allows deletion. A storage engine's checkpoint of hard links therefore cannot be removed while the engine runs:
# deleting each link succeeds, and removing the directory then fails with error 145 (directory not empty).
# It needs micromamba, and Wine 8.0 (Debian 12: wine, wine64).
#
# Seen:
#   while the original is open: ['link'], error 145
#   after it is closed: []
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

cat >link.py <<'PYTHON'
import _winapi
import os

SHARE_READ_WRITE_DELETE = 7
open("original", "w").close()
os.mkdir("checkpoint")
os.link("original", "checkpoint/link")
handle = _winapi.CreateFile(
    "original", _winapi.GENERIC_READ, SHARE_READ_WRITE_DELETE, 0, _winapi.OPEN_EXISTING, 0, 0
)
os.unlink("checkpoint/link")
try:
    os.rmdir("checkpoint")
except OSError as error:
    print(f"while the original is open: {os.listdir('checkpoint')}, error {error.winerror}")
_winapi.CloseHandle(handle)
print("after it is closed:", os.listdir("checkpoint"))
PYTHON

seen=$(: | wine python/python.exe -S link.py 2>&1 | tr -d '\r')
echo "$seen"
[[ $seen == $'while the original is open: [\'link\'], error 145\nafter it is closed: []' ]]
