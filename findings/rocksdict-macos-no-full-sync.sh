#!/bin/sh
# rocksdict 0.3.29, the wheel for macOS on arm64 (read, not run; needs llvm-objdump).
#
# On macOS, fsync leaves data in the drive's cache, so RocksDB uses fcntl(F_FULLFSYNC) if it is built with
# HAVE_FULLFSYNC. This wheel is not. A synced write and flush_wal(True) may thus be lost in a power failure.
#
# Output seen:
#   PosixWritableFile4Sync calls _fsync
#   PosixWritableFile5Fsync calls _fsync
set -eu
expected=$(sed -n 's/^#   //p' "$0")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
python3 -m pip install -q --target . --no-deps --only-binary=:all: --platform macosx_14_0_arm64 \
    --python-version 3.12 rocksdict==0.3.29
for method in PosixWritableFile4Sync PosixWritableFile5Fsync; do
    symbol="__ZN7rocksdb17${method}ERKNS_9IOOptionsEPNS_14IODebugContextE"
    llvm-objdump --macho -d --dis-symname "$symbol" rocksdict/*.so |
        sed -nE "s/.*stub for: (_fsync|_fdatasync|_fcntl)$/$method calls \1/p"
done > seen
cat seen
[ "$(cat seen)" = "$expected" ]
