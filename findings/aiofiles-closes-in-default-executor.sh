#!/bin/sh
# aiofiles 25.1.0: leaving `async with aiofiles.open(..., executor=...)` closes the file in the loop's default
# executor, not in the given one. `await file.close()` uses the given one.
# Seen: calls in the default executor: close() 0, async with 1.
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m venv "$work/venv"
"$work/venv/bin/pip" install -q aiofiles==25.1.0
cd "$work"
venv/bin/python - <<'PY'
import asyncio, aiofiles
from concurrent.futures import ThreadPoolExecutor

class Counting(ThreadPoolExecutor):
    calls = 0

    def submit(self, *args):
        self.calls += 1
        return super().submit(*args)

async def main():
    default, own = Counting(), ThreadPoolExecutor()
    asyncio.get_running_loop().set_default_executor(default)
    file = await aiofiles.open("file", "wb", executor=own)
    await file.close()
    after_close = default.calls
    async with aiofiles.open("file", "wb", executor=own):
        pass
    return after_close, default.calls

seen = asyncio.run(main())
print("calls in the default executor: close() %d, async with %d" % seen)
assert seen == (0, 1)
PY
