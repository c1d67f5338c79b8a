"""SQL text: quoted names, and texts without a statement."""

from ._native import tokens


def quoted(name: str) -> str:
    """Returns a name as a SQL identifier."""
    return '"' + name.replace('"', '""') + '"'


def is_blank(sql: str) -> bool:
    """Whether the text has only whitespace, comments and semicolons."""
    return all(token == ";" for _, token in tokens(sql))
