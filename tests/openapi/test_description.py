"""The description is valid and complete, and covers what random requests do not reach."""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import openapi_spec_validator
import pytest
from harness import ROOT
from jsonschema import Draft202012Validator
from nodes import ADMIN, IS_LONG, READER, RINGLITE, Cluster

METHODS = {"GET", "POST", "PUT", "PATCH", "DELETE"}
SOURCES = ROOT / "engine/frontends/http/src"


def assemble() -> Any:
    """The description in the source tree, which is needed before a node runs."""
    root, paths, schemas = (
        json.loads((ROOT / f"engine/frontends/http/openapi/{name}.json").read_text())
        for name in ("root", "paths", "schemas")
    )
    root["info"]["version"] = subprocess.check_output([RINGLITE, "--version"], text=True).split()[1]
    return root | {"paths": paths, "components": root["components"] | {"schemas": schemas}}


def closed(value: Any) -> Any:
    """The description, changed so that an undeclared field of an object is an error."""
    if isinstance(value, list):
        return [closed(item) for item in value]
    if not isinstance(value, dict):
        return value
    default = {"additionalProperties": False} if "properties" in value else {}
    return default | {key: closed(item) for key, item in value.items()}


def validate(description: Any, name: str, value: Any) -> None:
    schema = {"$ref": f"#/components/schemas/{name}", "components": description["components"]}
    Draft202012Validator(closed(schema)).validate(value)


def operations(description: Any) -> Iterator[tuple[str, str, Any]]:
    for path, item in description["paths"].items():
        for method, operation in item.items():
            yield method.upper(), path.replace("{database}", "main.db"), operation


def source(path: Path) -> str:
    """The code of a file without its tests."""
    return path.read_text().partition("#[cfg(test)]\nmod ")[0]


def paths_in_the_source() -> set[str]:
    """Every string that looks like a path, and every pattern of Hrana's path segments."""
    code = "".join(source(path) for path in SOURCES.rglob("*.rs"))
    paths = set(re.findall(r'"(/[\w./-]+)"', code))
    for pattern in re.findall(r"\[(.*)\] => Some\(Endpoint::", source(SOURCES / "hrana.rs")):
        below = [""]
        for segment in pattern.split(","):
            below = [f"{at}/{name}" for at in below for name in re.findall('"(.*?)"', segment)]
        paths.update(below, (f"/hrana/main.db{path}" for path in below))
    return {path for path in paths if not path.startswith("/console")}


def test_it_is_valid_and_has_the_version_of_the_node(cluster: Cluster) -> None:
    description = cluster.description()
    openapi_spec_validator.validate(description)
    assert description == assemble(), "is the binary up to date?"


def test_it_has_exactly_the_endpoints_of_the_router(cluster: Cluster) -> None:
    served: set[tuple[str, str]] = set()
    for path in paths_in_the_source():
        # The body is invalid, so nothing changes.
        responses = {it: cluster.call(it, path, data="[", stream=True) for it in METHODS}
        accepted = {it for it in METHODS if responses[it].status_code not in (404, 405)}
        served.update((method, path) for method in accepted)
        for response in responses.values():
            response.close()
            if response.status_code == 405:
                assert set(response.headers["Allow"].split(", ")) - {"HEAD"} == accepted, path
    assert served == {(method, path) for method, path, _ in operations(assemble())}


def test_authentication_is_as_described(clusters: list[Cluster]) -> None:
    cluster = clusters[1]
    for method, path, operation in operations(cluster.description()):
        response = cluster.call(method, path, data="[", auth=None, stream=path == "/db/changes")
        assert (response.status_code == 401) == (operation.get("security") != []), path
    certificate = tuple(str(cluster.directory / f"client-root.{it}") for it in ("pem", "key"))
    token = {"Authorization": f"Bearer {':'.join(READER)}"}
    assert cluster.call("GET", "/openapi.json", auth=READER).ok
    assert cluster.call("GET", "/openapi.json", auth=None, headers=token).ok
    assert cluster.call("GET", "/openapi.json", auth=(READER[0], "wrong")).status_code == 401
    assert cluster.call("GET", "/db/backup", auth=READER).status_code == 401
    # A copy has its own connections.
    assert replace(cluster).call("GET", "/openapi.json", auth=None, cert=certificate).ok


def test_the_events_of_a_change_stream_match_their_schemas(cluster: Cluster) -> None:
    description, seen = cluster.description(), set[str]()
    cluster.execute("CREATE TABLE events (a, b)", "INSERT INTO events VALUES (x'ff', 1.5)")
    with cluster.call("GET", "/db/changes?from=copy", stream=True) as response:
        lines = response.iter_lines()
        events = (json.loads(line[5:]) for line in lines if line.startswith(b"data:"))
        validate(description, "ChangesReady", next(events))
        cluster.execute("UPDATE events SET a = NULL, b = 'text'", "DELETE FROM events")
        while "delete" not in seen:
            batch = next(events)
            validate(description, "ChangeBatch", batch)
            seen.update(change["op"] for change in batch["changes"])
        assert seen == {"schema", "insert", "update", "delete"}
        cluster.execute("PRAGMA capture_changes = OFF", "PRAGMA capture_changes = '*'")
        validate(description, "ChangesFailure", next(it for it in events if "changes" not in it))


def test_the_lines_of_a_hrana_cursor_match_their_schemas(cluster: Cluster) -> None:
    description = cluster.description()
    steps = [{"stmt": {"sql": sql}} for sql in ("SELECT 1, 0.5, 'a', x'ff', NULL", "wrong")]
    response = cluster.call("POST", "/v3/cursor", json={"batch": {"steps": steps}})
    first, *entries = map(json.loads, response.text.splitlines())
    validate(description, "HranaStream", first)
    for entry in entries:
        validate(description, "HranaCursorEntry", entry)
    assert [it["type"] for it in entries] == ["step_begin", "row", "step_end", "step_error"]


def test_a_backup_can_be_loaded(cluster: Cluster) -> None:
    file = cluster.call("GET", "/db/backup").content
    loaded = cluster.call("POST", "/db/load?database=copy.db", data=file)
    validate(cluster.description(), "Results", loaded.json())
    booted = cluster.call("POST", "/boot?database=copy.db", data=file)
    assert (booted.status_code, booted.text) == (200, "")


@pytest.mark.skipif(not IS_LONG, reason="needs --long")
def test_a_generated_client_works(clusters: list[Cluster], tmp_path: Path) -> None:
    cluster = clusters[1]
    (tmp_path / "openapi.json").write_text(json.dumps(cluster.description()))
    generate = ["generate", "--path=openapi.json", "--meta=none"]
    subprocess.run(["openapi-python-client", *generate], cwd=tmp_path, check=True)
    modules = tmp_path.glob("*/api/*/[!_]*.py")
    assert len(list(modules)) == len(list(operations(cluster.description())))
    program = f"""
import ssl
from ringlite_http_api_client import AuthenticatedClient
from ringlite_http_api_client.api.cluster import get_status, list_nodes
from ringlite_http_api_client.api.sql import query
from ringlite_http_api_client.models import ListNodesVer
client = AuthenticatedClient(
    {cluster.urls[0]!r}, {":".join(ADMIN)!r}, httpx_args={{"trust_env": False}},
    verify_ssl=ssl.create_default_context(cafile="ca.pem"))
assert get_status.sync(client=client).store.ready
assert len(list_nodes.sync(client=client, ver=ListNodesVer("2")).nodes) == 3
assert query.sync(client=client, body=[["SELECT ?", 2**63 - 1]]).results[0].values == [[2**63 - 1]]
"""
    environment = {"PYTHONPATH": str(tmp_path)}
    command = [sys.executable, "-c", program]
    subprocess.run(command, cwd=cluster.directory, env=environment, check=True)
