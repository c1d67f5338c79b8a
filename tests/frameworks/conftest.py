import os
import subprocess
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest
from harness import Cluster, until

# That suite has its own pytest plugin, and so its own process.
collect_ignore = ["compliance"]


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("cluster"), 3) as cluster:
        cluster.leader()
        yield cluster


@pytest.fixture
def database() -> str:
    """The name of a database that does not exist yet."""
    return f"db{uuid.uuid4().hex}"


@pytest.fixture(scope="session")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, str]]:
    """The address, CA, user and password of a node with TLS and authentication."""
    directory = tmp_path_factory.mktemp("secured")
    binary, password = os.environ["RINGLITE"], "p@ss:w/rd %41+?#"
    Path(directory, "password").write_text(password)
    subprocess.run([binary, "certificates", directory, "--host=127.0.0.1"], check=True)
    ca = f"{directory}/ca.pem"
    own = f"--tls-cert={directory}/127.0.0.1.pem", f"--tls-key={directory}/127.0.0.1.key"
    with Cluster(directory, 1, f"--tls-ca={ca}", *own) as node:
        add = [binary, "user", "add", node.hosts, "web", f"--tls-ca={ca}"]
        add.append(f"--password-from={directory}/password")
        until("the user is added", lambda: subprocess.run(add).returncode == 0)
        yield {"address": node.hosts, "ca": ca, "user": "web", "password": password}
