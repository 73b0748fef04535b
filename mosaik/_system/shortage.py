"""Recognizing errors that a lack of file descriptors, kernel memory or threads has caused."""

import os
from contextlib import ExitStack
from errno import EMFILE, ENFILE, ENOMEM
from typing import Final

#: Drivers have their own error classes without an `errno`, but they quote the system's text.
_TEXTS: Final = (*map(os.strerror, (EMFILE, ENFILE, ENOMEM)), "can't start new thread")
#: More descriptors than opening a store takes. The failed attempt has released those that it got.
_SPARE_DESCRIPTORS: Final = 32


def with_causes(error: BaseException) -> list[BaseException]:
    """Return an error, followed by the chain of its causes."""
    chain = [error]
    while (cause := chain[-1].__cause__) is not None and cause not in chain:
        chain.append(cause)
    return chain


def is_shortage(error: BaseException) -> bool:
    """Return True if an error or one of its causes says that a resource of the process ran out."""
    return any(text in str(each) for each in with_causes(error) for text in _TEXTS)


def may_be_shortage(error: BaseException) -> bool:
    """Return True if `is_shortage` does, or if this process has almost run out of file descriptors.

    The second test is needed because SQLite's errors do not say that the descriptors ran out.
    """
    try:
        with ExitStack() as opened:
            for _ in range(_SPARE_DESCRIPTORS):
                opened.callback(os.close, os.open(os.devnull, os.O_RDONLY))
    except OSError as probe:
        return is_shortage(probe) or is_shortage(error)
    return is_shortage(error)
