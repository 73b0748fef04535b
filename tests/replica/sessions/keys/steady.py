"""Run the key table alone for two periods of virtual time, and check that memory and disk stay flat.

    python -m tests.replica.sessions.keys.steady [--hours 24] [--rate 100] [--directory DIR]

The file is encrypted. Random repeats must get their first result, and expired keys must be new. The exit
status is 1 if memory or the file grows by more than 5% in the second period. Memory is read from Linux.
"""

import argparse
import mmap
import random
import sys
import tempfile
import time
from pathlib import Path

from blake3 import blake3
from msgspec.msgpack import encode

from mosaik.primitives.encryption import EncryptionKey
from mosaik.primitives.membership import DEFAULT_KEY_LIMITS, KeyLimits
from mosaik.primitives.page_file import PageFile
from mosaik.primitives.session_header import NO_SCOPE
from mosaik.replica.sessions.keys.pages import PageStore
from mosaik.replica.sessions.keys.table import KeyTable

_REPORTS_PER_PERIOD = 8
#: The file and the index are complete a little after the first period. The allocator adds this noise.
_NOISE_BYTES = 2 << 20


def _hashes(number: int) -> bytes:
    return blake3(number.to_bytes(8)).digest(24)


def _result(number: int, hashes: bytes) -> bytes:
    return encode(["the header of a class and the names of its fields " * 6, number, hashes.hex()])


def _resident() -> int:
    return int(Path("/proc/self/statm").read_text().split()[1]) * mmap.PAGESIZE


def run(period_ms: int, rate: int, directory: Path) -> bool:
    """Return True if the second period has taken no more room than the first."""
    file, rng = PageFile(directory / "pages", EncryptionKey.generate()), random.Random(0)
    store = PageStore(file)
    store.file_budget = sys.maxsize
    keys = KeyTable(KeyLimits(DEFAULT_KEY_LIMITS.count, period_ms), store)
    per_period = period_ms * rate // 1000
    base, longest, sizes = _resident(), 0.0, list[tuple[int, int]]()
    for number in range(2 * per_period):
        now, hashes = number * 1000 // rate, _hashes(number)
        started = time.thread_time()
        assert keys.find(hashes, now) is None
        assert keys.exceeded("", NO_SCOPE, now) is None
        keys.add(hashes, now, number + 1, _result(number, hashes))
        keys.tidy(now)
        longest = max(longest, time.thread_time() - started)
        if not number % 200:
            earlier = rng.randint(0, number)
            use = keys.find(_hashes(earlier), now)
            is_live = now - earlier * 1000 // rate <= period_ms
            expected = _result(earlier, _hashes(earlier)) if is_live else None
            assert (use and keys.result(use)) == expected
        if not (number + 1) % (per_period // _REPORTS_PER_PERIOD):
            sizes.append((_resident() - base, file.size))
            print(
                f"{now / 3.6e6:6.2f} h  {keys.count(now):>10,} keys  memory {sizes[-1][0] / 1e6:6.1f} MB"
                f"  file {file.size / 1e6:7.1f} MB  longest step {longest * 1e3:.1f} ms"
                f"  CPU {time.process_time():.0f} s",
                flush=True,
            )
    first, *later = sizes[_REPORTS_PER_PERIOD:]
    return all(it[n] <= 1.05 * first[n] + _NOISE_BYTES for it in later for n in (0, 1))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--hours", type=float, default=24, help="the period of a key")
    parser.add_argument("--rate", type=int, default=100, help="new keys a second")
    parser.add_argument("--directory", help="where the temporary file goes")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=options.directory) as directory:
        is_flat = run(round(options.hours * 3.6e6), options.rate, Path(directory))
    print("flat" if is_flat else "GROWING")
    return int(not is_flat)


if __name__ == "__main__":
    sys.exit(main())
