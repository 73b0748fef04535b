"""Noticing that a thread has used a `threading.local`.

Python has no interface for that, and none to clear such values. But CPython gives each thread a sentinel
object. Each `threading.local` that the thread uses keeps a weak reference to it, to drop the thread's values
when the thread ends. So the number of those references is the number of locals in use.
"""

import gc
import threading
import weakref
from typing import Any

from mosaik._system.gevent import has_gevent


def may_have_local_values() -> bool:
    """Return False if the calling thread surely has no value in any `threading.local`."""
    if has_gevent():  # Its locals are of another kind.
        return True
    probe = threading.local()
    parts: list[Any] = gc.get_referents(probe)
    references = [each for part in parts if part.__class__ is set for each in part]
    if [*map(type, references)] != [weakref.ref]:  # This interpreter works in another way.
        return True
    return weakref.getweakrefcount(references[0]()) != 1
