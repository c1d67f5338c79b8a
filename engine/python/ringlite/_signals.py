"""Ends a with block although a signal handler raises an exception.

A handler can run before the first line of any Python function, where no try statement covers it.
So native code has to call the method that ends the block.
"""

import functools
import types
from collections.abc import Callable
from typing import cast

from . import _native


class _GuardedExit:
    def __init__(self, method: Callable[..., None]) -> None:
        self._method = method

    def __get__(self, instance: object, _owner: type | None = None) -> Callable[..., None]:
        if instance is None:
            return self._method
        return functools.partial(_native.end_block, types.MethodType(self._method, instance))


def despite_signals[Exit: Callable[..., None]](method: Exit) -> Exit:
    """Makes an __exit__ run again, for the new exception, if a signal handler interrupts it."""
    return cast("Exit", _GuardedExit(method))
