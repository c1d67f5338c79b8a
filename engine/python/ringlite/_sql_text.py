"""SQL text: quoted names, and the ends of statements."""

import re
from collections.abc import Iterator

_BLANK = r"[ \t\n\f\r]+|--[^\n]*|/\*.*?\*/"
# An unterminated string, name or comment is one token, which extends to the end of the text.
_TOKEN = re.compile(
    rf"""{_BLANK}|([\w$\x80-\U0010ffff]+|'[^']*'?|"[^"]*"?|`[^`]*`?|\[[^\]]*\]?|/\*.*|.)""",
    re.DOTALL,
)
_TRIGGER = re.compile(r"(EXPLAIN (QUERY PLAN )?)?CREATE (TEMP |TEMPORARY )?TRIGGER ")


def significant_tokens(sql: str) -> Iterator[tuple[int, str]]:
    """Yields the offset and the upper-case text of each token, without whitespace and comments."""
    return ((match.start(), match[1].upper()) for match in _TOKEN.finditer(sql) if match[1])


def _tokens(sql: str) -> list[str]:
    return [token for _, token in significant_tokens(sql)]


def quoted(name: str) -> str:
    """Returns a name as a SQL identifier."""
    return '"' + name.replace('"', '""') + '"'


def is_blank(sql: str) -> bool:
    """Whether the text has only whitespace, comments and semicolons."""
    return all(token == ";" or token.startswith("/*") for token in _tokens(sql))


def complete_statement(statement: str) -> bool:
    """Whether the text ends with the semicolon of a complete statement, valid or not."""
    tokens = _tokens(statement)
    start = 0
    for place, token in enumerate(tokens):
        if token == ";":
            is_trigger = _TRIGGER.match(" ".join(tokens[start : start + 7]))
            if not is_trigger or tokens[place - 2 : place] == [";", "END"]:
                start = place + 1
    return 0 < start == len(tokens)
