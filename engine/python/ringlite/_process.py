"""What the nodes of a process share: the way of their log lines, and their end with it."""

import atexit
import logging
import threading
import weakref
from collections.abc import Iterable

from . import _native
from ._errors import Error, ProgrammingError
from ._functions import Definition, native_lists

_logger = logging.getLogger("ringlite")
_running: set[_native.Node] = set()
_lock = threading.Lock()
_log_thread: threading.Thread | None = None


class NodeOwner:
    """Stops a node when it is garbage collected."""

    def __init__(self, node: _native.Node) -> None:
        self._native = node
        weakref.finalize(self, stop_unheard, node).atexit = False


def start(
    directory: str, settings: list[tuple[str, str]], functions: Iterable[Definition]
) -> _native.Node:
    """Starts a node, which stops with the interpreter at the latest."""
    global _log_thread
    _native.start_log(_logger.isEnabledFor(logging.DEBUG))
    lists = native_lists(functions)
    node = (
        _native.Node(directory, settings, *lists)
        if any(lists)
        else _native.Node(directory, settings)
    )
    _running.add(node)
    # Only now, when no child of a fork can come to wait for it.
    with _lock:
        if _log_thread is None:
            _log_thread = threading.Thread(target=_pass_lines, name="ringlite-log", daemon=True)
            _log_thread.start()
    return node


def is_main_thread() -> bool:
    """Tells the native module whether this thread runs the signal handlers."""
    return threading.get_ident() == threading.main_thread().ident


def is_forked() -> bool:
    """Whether this is the child of a process that had started a node."""
    try:
        _native.check_process()
    except ProgrammingError:
        return True
    return False


def stop(node: _native.Node) -> None:
    """Stops a node. The child of a fork leaves that to its parent."""
    if not is_forked():
        try:
            node.stop()
        finally:
            _running.discard(node)


def stop_unheard(node: _native.Node) -> None:
    """Stops a node where nobody could catch an exception."""
    try:
        stop(node)
    except Error as error:
        _logger.error("%s", error)


def _pass_lines() -> None:
    while line := _native.next_log_line():
        _logger.log(line[0], "%s", line[1])


@atexit.register
def _end() -> None:
    for node in _running.copy():
        stop_unheard(node)
    if _log_thread and not is_forked():
        _native.end_log()
        _log_thread.join()
