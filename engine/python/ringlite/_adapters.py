"""Adapters, which convert parameters to SQLite's types."""

from collections.abc import Callable
from typing import Any

from ._errors import ProgrammingError

_MISSING: Any = object()


class PrepareProtocol:
    """The argument with which a parameter's __conform__ method is called."""


adapters: dict[tuple[type, type], Callable[[Any], object]] = {}
# The types with an adapter that the native module would bind without calling values_for.
overridden_types: set[type] = set()


def register_adapter[T](kind: type[T], adapter: Callable[[T], object], /) -> None:
    """Makes all connections convert parameters of exactly this type with adapter."""
    if issubclass(kind, int | float | str | bytes | None):
        overridden_types.add(kind)
    adapters[kind, PrepareProtocol] = adapter


def adapt(value: object, protocol: Any = PrepareProtocol, default: object = _MISSING, /) -> Any:
    """Converts a value with its adapter, the protocol's __adapt__ or its own __conform__."""
    if (adapter := adapters.get((type(value), protocol))) is not None:
        return adapter(value)
    for owner, name, argument in (protocol, "__adapt__", value), (value, "__conform__", protocol):
        if (method := getattr(owner, name, None)) is not None:
            try:
                if (adapted := method(argument)) is not None:
                    return adapted
            except TypeError:
                # PEP 246 defines this as declining.
                continue
    if default is _MISSING:
        raise ProgrammingError(f"{type(value).__name__} has no adapter: call register_adapter")
    return default


class _Unadapted(tuple[Any, ...]):
    """The native module passes any sequence but a plain tuple or list to values_for."""


def for_adapters(parameters: Any) -> Any:
    """Returns the parameters in a form for which no adapter is bypassed."""
    return _Unadapted(parameters) if type(parameters) in (tuple, list) else parameters
