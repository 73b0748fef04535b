"""What the higher layers share: ids, log positions, entries, membership, hard state and page files.

Import from the individual modules. This package imports nothing, which keeps start-up fast.
"""
