"""Nodes and raw HTTP requests for the benchmark scripts."""

import http.client
import json
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any


class Node:
    """A running `ringlite serve`, and an HTTP connection to it."""

    def __init__(self, process: subprocess.Popen[bytes], address: str) -> None:
        self.process = process
        self.address = address
        self.connection = http.client.HTTPConnection(address)

    def connect(self) -> socket.socket:
        host, port = self.address.split(":")
        return socket.create_connection((host, int(port)))

    def request(self, path: str, body: object = None) -> Any:
        method, text = ("GET", None) if body is None else ("POST", json.dumps(body))
        self.connection.request(method, path, text)
        response = self.connection.getresponse()
        content = response.read()
        if response.status != http.HTTPStatus.OK or (body is not None and b'"error":"' in content):
            raise ValueError(f"status {response.status}: {content!r}")
        return json.loads(content or "null")

    def execute(self, sql: str, database: str = "main.db") -> None:
        self.request(f"/db/execute?database={database}", [sql])

    def leader(self) -> str:
        while True:
            with suppress(OSError, ValueError), closing(self.connection):
                if leader := self.request("/leader"):
                    return str(leader["addr"])
            time.sleep(0.05)

    def backup(self) -> dict[str, float]:
        """Waits until the backup has everything that is committed, and returns its status."""
        start = time.monotonic()
        while True:
            time.sleep(0.1)
            elapsed = time.monotonic() - start
            status: dict[str, float] = self.request("/status?key=backup")
            if status["age_seconds"] is not None and status["age_seconds"] < elapsed:
                return status

    def anonymous_mib(self) -> float:
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.split("RssAnon:")[1].split()[0]) / 1024


def free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"127.0.0.1:{listener.getsockname()[1]}"


@contextmanager
def serve(binary: str, data: Path, address: str, options: list[str]) -> Iterator[Node]:
    command = [binary, "serve", str(data), "--listen", address, "--log-level", "error", *options]
    with subprocess.Popen(command) as process:
        try:
            yield Node(process, address)
        finally:
            process.terminate()


@contextmanager
def cluster(binary: str, parent: Path, size: int, options: list[str]) -> Iterator[list[Node]]:
    """A new cluster, with its leader first."""
    addresses = [free_address() for _ in range(size)]
    members = ",".join(f"{index + 1}={address}" for index, address in enumerate(addresses))
    with ExitStack() as stack:
        data = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=parent)))
        nodes = []
        for index, address in enumerate(addresses, 1):
            own = ["--cluster", members, "--id", str(index), *options]
            nodes.append(stack.enter_context(serve(binary, data / str(index), address, own)))
        leader = nodes[0].leader()
        yield sorted(nodes, key=lambda node: node.address != leader)


class Writer:
    """Repeats one request. An HTTP library would take longer than the node."""

    def __init__(self, node: Node, statements: list[str], database: str = "main.db") -> None:
        body = json.dumps(statements)
        head = f"POST /db/execute?database={database} HTTP/1.1\r\nHost: localhost\r\n"
        self.request = f"{head}Content-Length: {len(body)}\r\n\r\n{body}".encode()
        self.socket = node.connect()

    def send(self) -> None:
        self.socket.sendall(self.request)

    def receive(self) -> None:
        response = b""
        while not response.endswith(b"]}"):
            response += (chunk := self.socket.recv(1 << 16))
            if not chunk or b"last_insert_id" not in response or b'"error"' in response:
                raise RuntimeError(response)

    def times(self, seconds: float, pause: float = 0) -> list[float]:
        """The latency of each request in that time, in microseconds."""
        times, end = [], time.perf_counter() + seconds
        while (start := time.perf_counter()) < end:
            self.send()
            self.receive()
            times.append((time.perf_counter() - start) * 1e6)
            if pause:
                time.sleep(pause)
        return times
