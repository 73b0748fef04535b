"""Value types that the higher layers share: ids, log positions, entries, membership and hard state.

Import from the individual modules. This package imports nothing, which keeps start-up fast.
"""
