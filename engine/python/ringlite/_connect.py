"""connect(), whose connections to one directory share a node."""

import dataclasses
import threading
import weakref

from . import _native, _process
from ._connection import Connection, ReadLevel
from ._errors import ProgrammingError
from ._node import Node, Path, path_of, texts_of


@dataclasses.dataclass
class _Shared:
    node: Node
    settings: list[tuple[str, str]]
    connections: int = 0


_shared: dict[str, _Shared] = {}
# The garbage collector may release a connection while its thread holds this.
_lock = threading.RLock()


def connect(
    directory: Path,
    database: str = "main",
    *,
    autocommit: bool = False,
    read_level: ReadLevel = "linearizable",
    **settings: object,
) -> Connection:
    """Starts a Node in a directory, and returns a connection to one of its databases.

    Later calls for the same directory share the node, and must pass the same settings or none. The
    node stops when the last of these connections is closed.
    """
    path = path_of(directory)
    node = _take(path, settings)
    try:
        connection = node.connect(database, autocommit=autocommit, read_level=read_level)
    except BaseException:
        _release(path)
        raise
    release = weakref.finalize(connection, _release, path)
    release.atexit = False
    connection._on_close = release
    return connection


def _take(path: str, settings: dict[str, object]) -> Node:
    texts = sorted(texts_of(settings))
    _native.check_process()
    with _lock:
        shared = _shared.get(path) or _Shared(Node(path, **settings), texts)
        if texts and texts != shared.settings:
            raise ProgrammingError(
                f"the node in {path} runs with other settings: name none, or close its connections"
            )
        shared.connections += 1
        _shared[path] = shared
        return shared.node


def _release(path: str) -> None:
    if _process.is_forked():
        return
    with _lock:
        shared = _shared[path]
        shared.connections -= 1
        if not shared.connections:
            del _shared[path]
            shared.node.stop()
