"""Recognizing the failures of a store that pass without a change to the node or its configuration."""

import os
import re
from errno import EDQUOT, ENOSPC
from typing import Final

from mosaik._system.shortage import with_causes
from mosaik.errors import StorageError, StorageFull, StorageLost

#: The drivers of an application's store share no classes, but name theirs alike. A false match only
#: has the store reopened and verified more often.
_CLASSES: Final = re.compile(r"ConnectionError|ConnectionFailure|Timeout|ReadOnly|Deadlock")
_TEXTS: Final = (os.strerror(ENOSPC), os.strerror(EDQUOT), "database is locked")


def is_transient(error: BaseException) -> bool:
    """Return True if an error or one of its causes says that the store is unreachable, busy or full."""
    return any(
        isinstance(each, StorageLost | StorageFull)
        or (isinstance(each, StorageError) and each.is_transient)
        or any(_CLASSES.search(base.__name__) for base in type(each).__mro__)
        or any(text in str(each) for text in _TEXTS)
        for each in with_causes(error)
    )
