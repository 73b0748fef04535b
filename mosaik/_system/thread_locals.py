"""Noticing that a thread has used a `threading.local`.

Python has no interface for that, and none to clear such values. But CPython gives each thread a sentinel
object. Each `threading.local` that the thread uses keeps a weak reference to it, to drop the thread's values
when the thread ends. So the number of those references is the number of locals in use.
"""

import gc
import weakref
from _thread import _local
from typing import Any, Final


class LocalsProbe:
    """Tells whether the thread that has created it uses any `threading.local`."""

    def __init__(self) -> None:
        self._own: Final = _local()
        parts: list[Any] = gc.get_referents(self._own)
        references = [each for part in parts if part.__class__ is set for each in part]
        self._reference: Final = next((it for it in references if type(it) is weakref.ref), None)

    def is_unused(self) -> bool:
        """Return True if the thread surely has no values. On an unknown interpreter, return False."""
        return self._reference is not None and weakref.getweakrefcount(self._reference()) == 1
