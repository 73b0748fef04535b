"""Groups that mosaik 0.12.0 has run, and that 0.13.0 has converted and restored.

``recorded/converted.tar.xz`` is their data directory before its first start. It is never recorded again.
It has what only a conversion leaves: keys without a caller or an outcome, events without a value, former
tags of mosaik's own classes, deleted arguments whose classes are named by path, and outdated indexes.

Commit 3ef6f40c has the old backups in ``tests/admin/convert``, and what was done to each group in its
``scenes.py``. These were converted: sqlite, lmdb and rocksdb (all decrypted), diary, kiosk, purged, ledger,
memory and keys-in-snapshot.
"""
