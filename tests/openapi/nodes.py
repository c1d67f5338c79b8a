"""A cluster on the loopback interface, and a session that can reach nothing else."""

import os
import random
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

import requests
from requests.adapters import HTTPAdapter

RINGLITE = os.environ["RINGLITE"]
IS_LONG = bool(os.environ["OPENAPI_LONG"])
ROOT = Path(__file__).parents[2]
PATIENCE_SECONDS = 60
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
        return self.session.request(method, url, timeout=PATIENCE_SECONDS, **options)

    def execute(self, *statements: str) -> requests.Response:
        response = self.call("POST", "/db/execute", json=statements)
        assert response.ok, response.text
        assert "X-Ringlite-Error" not in response.headers, response.text
        return response

    def description(self) -> Any:
        return self.call("GET", "/openapi.json").json()


def wait_until(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + PATIENCE_SECONDS
    while time.monotonic() < deadline:
        with suppress(requests.RequestException):
            if condition():
                return
        time.sleep(0.02)
    raise TimeoutError(f"waited {PATIENCE_SECONDS} s until {what}")


def free_address(stack: ExitStack) -> str:
    """An unused address below the ephemeral ports, reserved as in tests/clients/js/nodes.js."""
    while True:
        port = random.SystemRandom().randrange(7_000, 9_000)
        with suppress(OSError), socket.socket() as probe:
            stack.enter_context(socket.socket(socket.AF_UNIX)).bind(f"\0ringlite-test-port-{port}")
            probe.bind(("127.0.0.1", port))
            return f"127.0.0.1:{port}"


def run(directory: Path, *arguments: str) -> None:
    subprocess.run([RINGLITE, *arguments], cwd=directory, check=True, timeout=PATIENCE_SECONDS)


def tls_options(name: str) -> list[str]:
    return ["--tls-ca=ca.pem", f"--tls-cert={name}.pem", f"--tls-key={name}.key"]


def add_users(directory: Path, address: str) -> None:
    add = ["user", "add", *tls_options("client-root"), address]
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
    with ExitStack() as stack:
        addresses = [free_address(stack) for _ in range(3)]
        members = ",".join(f"{id_}={address}" for id_, address in enumerate(addresses, 1))
        # A busy machine must not cause elections.
        options = ["--cluster", members, "--election-timeout=3s"]
        if has_users:
            run(directory, "certificates", ".", "--host=127.0.0.1", "--client=root")
            options += tls_options("127.0.0.1")
        nodes = []
        for id_ in (1, 2, 3):
            log = stack.enter_context((directory / f"{id_}.log").open("w"))
            command = [RINGLITE, "serve", f"data-{id_}", f"--id={id_}", *options]
            nodes.append(subprocess.Popen(command, cwd=directory, stdout=log, stderr=log))
            stack.callback(nodes[-1].wait)
            stack.callback(nodes[-1].kill)
        scheme = "https" if has_users else "http"
        cluster = Cluster([f"{scheme}://{address}" for address in addresses], directory, has_users)
        stack.enter_context(cluster.session)
        wait_until("a node leads", lambda: cluster.call("GET", "/readyz?sync", auth=None).ok)
        if has_users:
            add_users(directory, addresses[0])
        wait_until("node 2 leads", lambda: lead_at_second_node(cluster))
        yield cluster
        assert [node.poll() for node in nodes] == [None] * 3, f"see the logs in {directory}"
        for path in directory.glob("*.log"):
            assert "panicked" not in path.read_text(), path
