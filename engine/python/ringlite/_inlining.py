"""Runs statements that have more parameters than SQLite accepts, by inlining the excess.

Frameworks send a long IN list or a multi-row INSERT as one statement, which works with the SQLite
of distributions that raise the limit.
"""

from collections.abc import Iterator, Mapping

from ._native import tokens
from ._types import Parameters, values_for

_PARAMETERS_MAX = 32766


def inline_excess(sql: str, parameters: Parameters) -> tuple[str, list[object]] | None:
    """Returns an equivalent statement and its parameters, or None if that is not possible.

    The last parameters are inlined, because logs show the start of a statement.
    """
    if isinstance(parameters, Mapping) or sql.count("?") <= _PARAMETERS_MAX:
        return None
    placeholders = list(_placeholders(sql))
    if len(placeholders) <= _PARAMETERS_MAX or any(at is None for at, _ in placeholders):
        return None
    values = values_for([None] * len(placeholders), parameters)
    excess, end = len(values) - _PARAMETERS_MAX, len(sql)
    parts: list[str] = []
    # These are not adapted here, because the caller does that when it binds them.
    bound: list[object] = []
    entries = list(zip(placeholders, values, parameters, strict=False))
    for (at, is_term), value, original in reversed(entries):
        if excess and at is not None and not is_term and (literal := _literal(value)):
            parts += sql[at + 1 : end], f"({literal})"
            excess, end = excess - 1, at
        else:
            bound.append(original)
    return None if excess else (sql[:end] + "".join(reversed(parts)), bound[::-1])


def _placeholders(sql: str) -> Iterator[tuple[int | None, bool]]:
    """Yields the offset of each ?, and None for any other kind of parameter.

    The flag says whether it may be a term of ORDER BY or GROUP BY, where an integer literal would
    mean a column.
    """
    # For each open parenthesis, whether it is within such a list of terms.
    in_terms, previous = [False], ""
    for at, text in tokens(sql):
        token = text.upper()
        starts_term = in_terms[-1] and previous in ("BY", ",", "(", "+", "-")
        if token[0] in "?:@$#" and token != "?":
            yield None, starts_term
        elif token == "?":
            yield at, starts_term
        elif token == "(":
            in_terms.append(starts_term)
        elif token == ")" and len(in_terms) > 1:
            in_terms.pop()
        elif token == "BY":
            in_terms[-1] = True
        previous = token


def _literal(value: object) -> str | None:
    """None for what a literal may change: a float, a string with NUL, or an overflowing integer."""
    if value is None:
        return "NULL"
    if isinstance(value, int) and -(2**63) <= value < 2**63:
        return int.__repr__(value)
    if isinstance(value, bytes):
        return f"X'{bytes.hex(value)}'"
    if isinstance(value, str) and not str.__contains__(value, "\0"):
        return "'" + str.replace(value, "'", "''") + "'"
    return None
