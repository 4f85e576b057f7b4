"""Lets a signal end the first process of a container.

Linux discards a signal for PID 1 that has no handler. That includes a SIGKILL from within the container.
"""

import os
import sys


def is_first_process() -> bool:
    return sys.platform == "linux" and os.getpid() == 1


def exit_on(number: int) -> bool:
    """Makes a signal end the process, by installing the C library's `_exit` as its handler.

    That needs no GIL, and the signal's number becomes the exit status. Returns False if this interpreter cannot call the C
    library.
    """
    try:
        import ctypes

        library = ctypes.CDLL(None)
        library.signal(int(number), library._exit)
    except (ImportError, OSError, AttributeError):
        return False
    return True
