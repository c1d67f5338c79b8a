"""Schemathesis sends valid and invalid requests, and checks the responses."""

import os
import re
import zlib
from typing import Any

import schemathesis
from harness import TIMEOUT_SECONDS
from nodes import ADMIN, IS_LONG, Cluster
from schemathesis import Case
from schemathesis.specs.openapi import checks
from test_description import assemble, closed

SETTINGS = {
    "seed": int(os.environ["OPENAPI_SEED"]),
    "max-redirects": 0,
    "max-stream-events": 1,
    "generation": {
        "mode": "all",
        "max-examples": 100 if IS_LONG else 6,
        "database": "none",
        "no-shrink": True,
    },
    "phases": {"coverage": {"enabled": IS_LONG}},
    # These have the same handlers as /v3/pipeline and /v3/cursor, and are slow to generate.
    "operations": [
        {"include-path-regex": "^/(hrana|v2)/", "phases": {"fuzzing": {"enabled": IS_LONG}}}
    ],
    "suppress-health-check": ["all"],
}
CHECKS = [
    checks.status_code_conformance,
    checks.content_type_conformance,
    checks.response_headers_conformance,
    checks.response_schema_conformance,
]
# Random text is never valid SQL, so most of it is replaced with these. They return no infinity,
# because the validator cannot read 9e999.
STATEMENTS = [
    "SELECT * FROM pets LIMIT 3",
    "SELECT ?",
    "SELECT NULL, -9223372036854775808, 0.5, 1e308, 'é', x'ff00'",
    "INSERT INTO pets (extra) VALUES (randomblob(3))",
    "INSERT INTO pets (extra) VALUES (1.5) RETURNING *",
    "INSERT INTO pets (name) VALUES ('twice'), ('twice')",
    "DELETE FROM pets WHERE id % 2",
]
# The rules that JSON Schema cannot express. A valid request gets 400 for no other reason.
RULES = [
    # Combinations of parameters.
    "freshness_strict requires freshness",
    "set either cursor or from",
    "does not apply to fmt=sql",
    "tables requires fmt=sql",
    "sync needs a leader",
    "Idempotency-Key needs a pipeline without a baton",
    # The state of the cluster.
    "belongs to another cluster",
    "it is already the leader",
    "no member has the id",
    "BATON_INVALID",
    # The content of a body. For JSON Schema, 1.0 is an integer.
    "array items must be 0 to 255",
    "the body is (empty|neither|not)",
    "the script ends inside a statement",
    "it is not UTF-8 text",
    r'^{\s*"results"',  # A statement of a loaded script has failed.
    "a value is not a valid (blob|float|integer)",
    "invalid type: floating point",
    "missing field `(step|cond|conds)`",
    "not to an earlier one",
    "`close` must be the last request",
]
# The only server errors that a request may get.
UNAVAILABLE = [("/boot", "EOF\n")]
SCHEMA = schemathesis.openapi.from_dict(
    closed(assemble()), config=schemathesis.Config.from_dict(SETTINGS)
)


def choose(text: object, choices: list[str]) -> object:
    """One of the choices, or sometimes the text itself. The same text gives the same result."""
    if not isinstance(text, str):
        return text
    return [*choices, text][zlib.crc32(ascii(text).encode()) % (len(choices) + 1)]


def with_real_sql(value: Any, is_statement: bool = False) -> Any:
    if isinstance(value, dict):
        return {key: with_real_sql(item, key == "sql") for key, item in value.items()}
    if isinstance(value, list):
        return [with_real_sql(item, is_statement and at == 0) for at, item in enumerate(value)]
    return choose(value, STATEMENTS) if is_statement else value


def steer(case: Case[Any]) -> None:
    """Makes a request reach real data, and keeps it from waiting long or removing a member."""
    if isinstance(case.body, list):
        for statement in case.body:
            # Generators misread `prefixItems`, so the schema does not require the string.
            if isinstance(statement, list) and statement and not isinstance(statement[0], str):
                statement.insert(0, "SELECT ?")
        case.body = [with_real_sql(statement, True) for statement in case.body]
    elif isinstance(case.body, dict):
        case.body = with_real_sql(case.body)
        if case.path == "/remove" and re.fullmatch(r"\+?0*[123]", str(case.body.get("id"))):
            case.body["id"] = "4"
    if "q" in case.query:
        case.query["q"] = choose(case.query["q"], STATEMENTS)
    for parameters in (case.query, case.path_parameters):
        if re.fullmatch(r"[\w-][\w.-]{0,127}", str(parameters.get("database", "")), re.ASCII):
            parameters["database"] = choose(parameters["database"], ["main.db"] * 30)
    if "after" in case.query:
        case.query["timeout"] = "1s" if case.path != "/db/watch" else "10ms"


def check(case: Case[Any], cluster: Cluster) -> None:
    if "after" in case.query:
        position = cluster.call("GET", "/db/watch").json()["position"]
        case.query["after"] = choose(case.query["after"], [position] * 3)
    response = case.call(
        base_url=cluster.urls[0],
        session=cluster.session,
        auth=ADMIN if cluster.has_users else None,
        verify=cluster.session.verify,
        timeout=TIMEOUT_SECONDS,
    )
    status = response.status_code
    summary = f"{status} {response.content[:300]!r} for {case}"
    if status >= 500:
        is_excused = status == 503 and (case.path, response.text) in UNAVAILABLE
        assert is_excused, summary
    if status == 400 and case.meta and case.meta.generation.mode.is_positive:
        is_excused = any(re.search(rule, response.text) for rule in RULES)
        assert is_excused, summary
    case.validate_response(response, checks=CHECKS)


@SCHEMA.parametrize()
def test_responses_match_the_description(case: Case[Any], clusters: list[Cluster]) -> None:
    steer(case)
    query = dict(case.query)
    for cluster in clusters:
        case.query = dict(query)
        check(case, cluster)
