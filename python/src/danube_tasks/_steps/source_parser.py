"""Calls Python's parser in a process that may be running other threads and finalizers."""

import ast
import gc
import os
import re
import threading
import warnings

_FILE_NAME = "<source of a workflow>"

# Keeps one thread from enabling the garbage collector while another parses.
_parsing = threading.RLock()


def parse(text: str) -> ast.Module:
    """Parses a module, without repeating the compiler's warnings that importing it has reported.

    In Python 3.11.0 to 3.11.7, `ast.parse` raises `SystemError` if another call of it runs meanwhile, as when a traceback is
    formatted (https://github.com/python/cpython/issues/106905). Only a garbage collection lets a finalizer or another thread run
    at that point, so the garbage collector is paused.
    """
    with _parsing:
        # `catch_warnings` would hide the warnings of other threads too. The compiler reports the file name as the module.
        warnings.filterwarnings("ignore", module=re.escape(_FILE_NAME))
        was_collecting = gc.isenabled()
        gc.disable()
        try:
            return ast.parse(text, _FILE_NAME)
        finally:
            if was_collecting:
                gc.enable()


if hasattr(os, "register_at_fork"):
    # A child that is forked during a parse would have neither the lock nor a garbage collector.
    os.register_at_fork(before=_parsing.acquire, after_in_parent=_parsing.release, after_in_child=_parsing.release)
