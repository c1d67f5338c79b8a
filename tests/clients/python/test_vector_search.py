"""The recipe in docs/guides/frameworks/vector-search.md works, also after a failover."""

import importlib.metadata
import os
import re
import subprocess
from pathlib import Path

import pytest

import nodes

GUIDE = Path(__file__).parents[3] / "docs" / "guides" / "frameworks" / "vector-search.md"


def test_the_next_leader_finds_the_nearest_vector(monkeypatch: pytest.MonkeyPatch) -> None:
    (script,) = re.findall(r"```sql\n(.*?)```", GUIDE.read_text(), re.DOTALL)
    library = importlib.metadata.distribution("sqlite-vec").locate_file("sqlite_vec/vec0.so")
    monkeypatch.setenv("RINGLITE_EXTENSION", str(library))
    with nodes.cluster(3) as processes:

        def shell(sql: str) -> list[str]:
            command = [os.environ["RINGLITE"], "shell", ",".join(processes), sql]
            output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
            return re.findall(r"\d+", output)

        assert shell(script) == ["2"]
        first = next(iter(processes.values()))
        first.kill()
        first.wait()
        assert shell(script.splitlines()[-1]) == ["2"]
