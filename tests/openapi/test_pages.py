"""The `console` blocks of the reference pages show what a cluster really returns."""

import os
import re
import subprocess
from pathlib import Path

from harness import ROOT, TIMEOUT_SECONDS
from nodes import Cluster, start

# A command continues on indented lines while a quotation is open.
EXAMPLE = re.compile(r"(?m)^\$ ((?:'[^']*'|[^'\n])*)\n((?:(?!\$ ).*\n)*)")
# What differs between runs and builds.
VARYING = re.compile(
    r'(?<=")(\w*index|term|time\w*|version|commit|format_level_max|sequence_number|\w+_ms)":[^,}]+'
    r'|"consumers":\[[^]]+\]|"warnings":\[.*\]|"baton":"[^"]+"|[0-9a-f]{16}(-\d+)+'
)


def steady(output: str) -> str:
    return VARYING.sub(lambda found: found[1] or "?", re.sub(r"\s", "", output))


def output_of(command: str, expected: str, cluster: Cluster) -> str:
    addresses = {f"127.0.0.1:900{at}": url[7:] for at, url in enumerate(cluster.urls, 1)}
    command = re.sub(r"127\.0\.0\.1:\d+", lambda found: addresses[found[0]], command)
    with subprocess.Popen(
        ["timeout", str(TIMEOUT_SECONDS), "sh", "-c", command.replace("curl", "curl -q -sS")],
        cwd=cluster.directory,
        env={"PATH": os.environ["PATH"]},
        stdout=subprocess.PIPE,
        text=True,
    ) as shell:
        assert shell.stdout
        output = ""
        for line in shell.stdout:
            output += line
            if "/db/changes" in command and output.count("data:") == expected.count("data:"):
                # The stream never ends.
                shell.terminate()
                break
    shown = {real: address for address, real in addresses.items()}
    return re.sub(r"127\.0\.0\.1:\d+", lambda found: shown[found[0]], output)


def test_the_examples_show_real_responses(tmp_path: Path) -> None:
    differences = []
    with start(tmp_path, has_users=False) as cluster:
        for page in ("hrana.md", "http.md"):
            text = (ROOT / "docs/reference" / page).read_text()
            examples = EXAMPLE.findall("".join(re.findall(r"(?s)```console\n(.*?)```", text)))
            assert len(examples) == text.count("\n$ ") > 0
            for command, expected in examples:
                output = output_of(command, expected, cluster)
                if steady(output) != steady(expected):
                    differences.append(f"{page}: {command}\n{output}")
    assert not differences, "\n".join(differences)
