"""A cluster on the loopback interface, and a session that can reach nothing else."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

import harness
import requests
from harness import TIMEOUT_SECONDS, until
from requests.adapters import HTTPAdapter

RINGLITE = os.environ["RINGLITE"]
IS_LONG = bool(os.environ["OPENAPI_LONG"])
ADMIN = ("admin", "first password")
READER = ("reader", "second password")


@dataclass
class Cluster:
    urls: list[str]
    directory: Path
    has_users: bool

    @cached_property
    def session(self) -> requests.Session:
        """An anonymous session. It has no adapter for any other URL, so no redirect can leave."""
        session = requests.Session()
        session.trust_env = False
        session.verify = str(self.directory / "ca.pem") if self.has_users else True
        session.adapters.clear()
        for url in self.urls:
            session.mount(f"{url}/", HTTPAdapter())
        return session

    def call(self, method: str, path: str, **options: Any) -> requests.Response:
        """Sends a request to the first node, by default with all permissions."""
        options.setdefault("auth", ADMIN if self.has_users else None)
        url = self.urls[0] + path
        return self.session.request(method, url, timeout=TIMEOUT_SECONDS, **options)

    def execute(self, *statements: str) -> requests.Response:
        response = self.call("POST", "/db/execute", json=statements)
        assert response.ok, response.text
        assert "X-Ringlite-Error" not in response.headers, response.text
        return response

    def description(self) -> Any:
        return self.call("GET", "/openapi.json").json()


def run(directory: Path, *arguments: str) -> None:
    subprocess.run([RINGLITE, *arguments], cwd=directory, check=True, timeout=TIMEOUT_SECONDS)


def tls_options(directory: Path, name: str) -> list[str]:
    own = directory / name
    return [f"--tls-ca={directory}/ca.pem", f"--tls-cert={own}.pem", f"--tls-key={own}.key"]


def add_users(directory: Path, address: str) -> None:
    add = ["user", "add", *tls_options(directory, "client-root"), address]
    run(directory, *add, "root")
    for (name, password), permissions in [(ADMIN, "all"), (READER, "read")]:
        (directory / "password").write_text(password)
        run(directory, *add, name, "--password-from=password", f"--grant={permissions}")


def lead_at_second_node(cluster: Cluster) -> bool:
    cluster.call("POST", "/leader", json={"id": "2"})
    return bool(cluster.call("GET", "/leader").json()["id"] == "2")


@contextmanager
def start(directory: Path, *, has_users: bool) -> Iterator[Cluster]:
    """Three voters, of which the second one leads. No node may exit before the end."""
    options = []
    if has_users:
        run(directory, "certificates", ".", "--host=127.0.0.1", "--client=root")
        options = tls_options(directory, "127.0.0.1")
    nodes = harness.Cluster(directory, 3, *options, election_timeout="3s")
    scheme = "https" if has_users else "http"
    cluster = Cluster(
        [f"{scheme}://{address}" for address in nodes.addresses], directory, has_users
    )
    with nodes, cluster.session:
        until("a node leads", lambda: cluster.call("GET", "/readyz?sync", auth=None).ok)
        if has_users:
            add_users(directory, nodes.addresses[0])
        until("node 2 leads", lambda: lead_at_second_node(cluster))
        yield cluster
        exit_codes = [process.poll() for process in nodes.processes.values()]
        assert exit_codes == [None] * 3, f"see the logs in {directory}"
        for path in directory.glob("*.log"):
            assert "panicked" not in path.read_text(), path
