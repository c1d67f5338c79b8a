"""SQL functions, aggregates and collations that the application defines."""

import dataclasses
import os
import threading
from collections.abc import Callable, Iterable
from typing import Any

from ._errors import ProgrammingError

# The threads that are running a callback. Testing an empty set is faster than a thread-local.
callback_threads: set[int] = set()
os.register_at_fork(after_in_child=callback_threads.clear)

# SQLite's full-text modules define these, and do not mark them as built in.
_FULL_TEXT = {"bm25", "highlight", "match", "matchinfo", "offsets", "optimize", "snippet"}


@dataclasses.dataclass(frozen=True)
class Function:
    """A scalar function. arguments is -1 for any number. Indexes need a deterministic one.

    Example:
        ringlite.Node("data", functions=[ringlite.Function("title", 1, str.title)])
    """

    name: str
    arguments: int
    call: Callable[..., object]
    deterministic: bool = False


@dataclasses.dataclass(frozen=True)
class Aggregate:
    """An aggregate function. Each group gets an instance of cls, with step and finalize methods.

    As in sqlite3, the result for no rows is NULL.
    """

    name: str
    arguments: int
    cls: Callable[[], Any]


@dataclasses.dataclass(frozen=True)
class Collation:
    """A sort order. compare returns a negative number, zero or a positive number."""

    name: str
    compare: Callable[[str, str], int]


Definition = Function | Aggregate | Collation
NativeLists = tuple[
    list[tuple[str, int, bool, Callable[..., object]]],
    list[tuple[str, int, Callable[[], object]]],
    list[tuple[str, Callable[[str, str], int]]],
]


def native_lists(definitions: Iterable[Definition]) -> NativeLists:
    """Returns the functions, aggregates and collations for the native module."""
    lists: NativeLists = [], [], []
    for one in definitions:
        if isinstance(one, Function):
            lists[0].append((one.name, one.arguments, bool(one.deterministic), _marked(one.call)))
        elif isinstance(one, Aggregate):
            lists[1].append((one.name, one.arguments, _marked_class(one.cls)))
        elif isinstance(one, Collation):
            lists[2].append((one.name, _marked(one.compare)))
        else:
            raise ProgrammingError(
                f"functions has an item of type {type(one).__name__}: "
                "wrap it in ringlite.Function, Aggregate or Collation"
            )
    return lists


def is_provided(
    query: Callable[[str], list[tuple[Any, ...]]], name: str, arguments: int, *, is_aggregate: bool
) -> bool:
    """Whether the node adds this function to those of SQLite.

    An application redefines one of SQLite's own, such as lower, only to get different results.
    """
    name = str.lower(name)
    rows = [row for row in query("PRAGMA function_list") if row[0] == name]
    if name in _FULL_TEXT or any(is_sqlites for _, is_sqlites, *_ in rows):
        return False
    return any(
        (kind != "s", count) == (is_aggregate, arguments) for _, _, kind, _, count, _ in rows
    )


def check_not_in_callback() -> None:
    """Rejects a call that could wait for the statement that is running this callback."""
    if threading.get_ident() in callback_threads:
        raise ProgrammingError(
            "a SQL function or collation cannot use a connection: pass the data as arguments"
        )


def _marked(call: Callable[..., Any]) -> Callable[..., Any]:
    if not callable(call):
        raise TypeError(f"a SQL function or collation must be callable, not {type(call).__name__}")

    def marked(*arguments: object) -> object:
        thread = threading.get_ident()
        try:
            callback_threads.add(thread)
            result = call(*arguments)
            return bytes(result) if isinstance(result, (bytearray, memoryview)) else result
        finally:
            callback_threads.discard(thread)

    return marked


def _marked_class(cls: Callable[[], Any]) -> Callable[[], object]:
    create = _marked(cls)
    step = _marked(lambda instance, *arguments: instance.step(*arguments))
    finalize = _marked(lambda instance: instance.finalize())

    class Group:
        instance: object = None

        def step(self, *arguments: object) -> None:
            if self.instance is None:
                self.instance = create()
            step(self.instance, *arguments)

        def finalize(self) -> object:
            return None if self.instance is None else finalize(self.instance)

    return Group
