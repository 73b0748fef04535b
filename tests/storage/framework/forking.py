"""Runs a function in a forked child."""

import os
import signal
from collections.abc import Callable


def run_forked(work: Callable[[], object]) -> Callable[[], str]:
    """Run ``work`` in a forked child. Return a function that waits for the result, as text."""
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:  # pragma: no cover  # it ends below, without pytest
        signal.signal(signal.SIGALRM, signal.SIG_DFL)  # pytest's handler could block too.
        signal.alarm(20)  # Ends the child if it hangs.
        try:
            answer = repr(work())
        except BaseException as error:  # Otherwise the child would continue to run pytest.
            answer = f"{type(error).__name__}: {error}"
        os.write(writer, answer.encode())
        os._exit(0)
    os.close(writer)

    def wait_for_result() -> str:
        with os.fdopen(reader, "rb") as pipe:
            answer = pipe.read().decode()
        assert os.waitpid(child, 0)[1] == 0
        return answer

    return wait_for_result
