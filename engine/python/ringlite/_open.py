"""Opens the session of a connection. Connections to one directory share a node."""

import dataclasses
import functools
import threading
from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from . import _native, _process, _url
from ._errors import ProgrammingError
from ._functions import Definition
from ._settings import Path, path_of, texts_of


class _Default(str):
    """Distinguishes an omitted argument from an equal string."""


MAIN: str = _Default("main")
"""The default of the database argument. A URL has its own default."""


class Opened(NamedTuple):
    session: _native.Session
    is_remote: bool = False
    release: Callable[[], None] | None = None
    """Must be called once, after the session's last use."""


@dataclasses.dataclass
class _Shared:
    node: _native.Node
    settings: list[tuple[str, str]]
    functions: list[Definition]
    connections: int = 0


_shared: dict[str, _Shared] = {}
# The garbage collector may release a connection while its thread holds this.
_lock = threading.RLock()


def open_session(
    target: Path | _process.NodeOwner,
    database: str,
    read_level: str,
    functions: Iterable[Definition],
    settings: Mapping[str, object],
) -> Opened:
    """Opens a database of a node, of the cluster at a URL, or of the node in a directory."""
    functions = list(functions)
    if isinstance(target, _process.NodeOwner):
        if given := [*settings, *(["functions"] if functions else [])]:
            raise ProgrammingError(f"{given[0]} is not an option of a connection: pass it to Node")
        return Opened(_native.Session(target._native, database, read_level))
    if _url.is_url(target):
        if functions:
            raise ProgrammingError("functions run on the cluster's nodes: pass them to each Node")
        remote = _url.parse(str(target), None if database is MAIN else database, settings)
        options = [(name.replace("_", "-"), value) for name, value in remote.options.items()]
        session = _native.Session.remote(remote.addresses, remote.database, read_level, options)
        return Opened(session, is_remote=True)
    path = path_of(target)
    node = _take(path, texts_of(settings), functions)
    try:
        session = _native.Session(node, database, read_level)
    except BaseException:
        _release(path)
        raise
    return Opened(session, release=functools.partial(_release, path))


def _take(path: str, texts: list[tuple[str, str]], functions: list[Definition]) -> _native.Node:
    _native.check_process()
    with _lock:
        shared = _shared.get(path)
        shared = shared or _Shared(_process.start(path, texts, functions), sorted(texts), functions)
        if texts and sorted(texts) != shared.settings:
            raise ProgrammingError(
                f"the node in {path} runs with other settings: name none, or close its connections"
            )
        if functions and functions != shared.functions:
            raise ProgrammingError(
                f"the node in {path} runs with other functions: pass none, or close its connections"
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
            _process.stop(shared.node)
