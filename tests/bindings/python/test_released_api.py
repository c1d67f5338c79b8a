"""Programs written against the wheel of the last release keep working.

`python test_released_api.py` prints the API of the installed wheel, for `tests/testdata`.
"""

import inspect
import re
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NoReturn

import ringlite

RELEASED = Path(__file__).parents[2] / "testdata/python-api.txt"
PROTOCOLS = {"__enter__", "__exit__", "__iter__", "__next__", "__getitem__", "__len__"}
CONSTRUCTED = {"Aggregate", "Change", "ChangeBatch", "Cluster", "Collation", "Connection"}
CONSTRUCTED |= {"Function", "Node"}


def signature_facts(name: str, function: Callable[..., object]) -> Iterator[str]:
    """One fact for each way to pass a parameter, so that a new optional one changes none."""
    required = 0
    for place, parameter in enumerate(inspect.signature(function).parameters.values()):
        is_variadic = parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
        has_default = parameter.default is not parameter.empty
        # The repr of a class or a sentinel has a private path or an address.
        default = re.sub("<.*>", "...", f" = {parameter.default!r}") if has_default else ""
        required += not (is_variadic or has_default)
        if is_variadic:
            yield f"{name} takes {parameter.kind.description} arguments"
        if parameter.kind in (parameter.POSITIONAL_ONLY, parameter.POSITIONAL_OR_KEYWORD):
            yield f"{name} takes argument {place}{default}"
        is_named = parameter.kind in (parameter.POSITIONAL_OR_KEYWORD, parameter.KEYWORD_ONLY)
        if is_named and parameter.name != "self":
            yield f"{name} takes {parameter.name}{default}"
    yield f"{name} requires {required} arguments"


def member_facts(instance: object) -> Iterator[str]:
    kind = type(instance)
    for member in dir(instance):
        if member in PROTOCOLS or not member.startswith("_"):
            yield f"{kind.__name__}.{member}"
        function = getattr(kind, member, None)
        is_method = inspect.isfunction(function) and not member.startswith("_")
        # A method that only raises may get parameters when it becomes supported.
        if function and is_method and function.__annotations__.get("return") is not NoReturn:
            yield from signature_facts(f"{kind.__name__}.{member}", function)


def module_facts() -> Iterator[str]:
    for name in ringlite.__all__:
        value = getattr(ringlite, name)
        yield name
        if inspect.isclass(value) and issubclass(value, Exception):
            yield from (f"{name} is a {base.__name__}" for base in value.__mro__[1:-2])
        elif inspect.isfunction(value) or inspect.isbuiltin(value) or name in CONSTRUCTED:
            yield from signature_facts(name, value)
    codes = [name for name in dir(ringlite) if name.startswith("SQLITE_")]
    for name in ("apilevel", "paramstyle", "threadsafety", *codes):
        yield f"{name} = {getattr(ringlite, name)!r}"


def api(cluster: ringlite.Cluster) -> set[str]:
    node = cluster.leader()
    connection = node.connect("released")
    connection.row_factory = ringlite.Row
    cursor = connection.execute("SELECT 1")
    instances = [cluster, node, connection, cursor, cursor.fetchone()]
    connection.executescript("CREATE TABLE t AS SELECT x'00' AS b; PRAGMA capture_changes = '*'")
    instances += [connection.blobopen("t", "b", 1), node.changes("released")]
    facts = {fact for instance in instances for fact in member_facts(instance)}
    connection.close()
    return facts.union(module_facts())


def test_every_released_name_and_parameter_remains(cluster: ringlite.Cluster) -> None:
    released = set(RELEASED.read_text().splitlines())
    assert {"Cursor.fetchmany takes size = None", "Changes.poll requires 2 arguments"} <= released
    assert sorted(released - api(cluster)) == []


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory, ringlite.Cluster(directory) as started:
        print(*sorted(api(started)), sep="\n")
