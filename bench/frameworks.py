#!/usr/bin/env python3
"""Measures what frameworks do per request, on three nodes in this process.

It compares a write over Hrana with one over rqlite's API in alternating runs, and times a new
connection to a URL. It needs the wheel. The data goes into the current directory.
"""

import json
import socket
import statistics
import tempfile
import time
from collections.abc import Callable
from contextlib import closing

import ringlite

ROUNDS = 40
CALLS = 200
INSERT = "INSERT INTO t (note) VALUES (?)"
NOTE = "x" * 100
STATEMENT = {"sql": INSERT, "args": [{"type": "text", "value": NOTE}], "want_rows": True}
PIPELINE = {"requests": [{"type": "execute", "stmt": STATEMENT}, {"type": "close"}]}


def median_time(call: Callable[[], None]) -> float:
    """In microseconds."""
    times = []
    for _ in range(CALLS):
        start = time.perf_counter()
        call()
        times.append(time.perf_counter() - start)
    return statistics.median(times) * 1e6


def poster(stream: socket.socket, path: str, body: object) -> Callable[[], None]:
    """Uses a plain socket, because an HTTP library would take longer than the node."""
    text = json.dumps(body)
    head = f"POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(text)}\r\n\r\n"
    request = (head + text).encode()

    def post() -> None:
        stream.sendall(request)
        response = stream.recv(4096)
        while not response.rstrip().endswith(b"}"):
            response += stream.recv(4096)
        if b"last_insert" not in response:
            raise RuntimeError(response)

    return post


def compare_writes(role: str, address: str) -> None:
    host, port = address.rsplit(":", 1)
    with socket.create_connection((host, int(port))) as stream:
        hrana = poster(stream, "/v2/pipeline", PIPELINE)
        rqlite = poster(stream, "/db/execute", [[INSERT, NOTE]])
        pairs = [(median_time(hrana), median_time(rqlite)) for _ in range(ROUNDS)]
    low, middle, high = statistics.quantiles(own / other for own, other in pairs)
    own = statistics.median(own for own, _ in pairs)
    print(f"Hrana at the {role}: {own:.0f} us, {middle:.2f} x (quartiles {low:.2f}, {high:.2f})")


def time_connections(url: str, timeout: float | None) -> None:
    def request() -> None:
        with closing(ringlite.connect(url, timeout=timeout)) as connection:
            connection.execute("SELECT note FROM t WHERE id = 1").fetchone()

    print(f"connect with timeout={timeout}, read and close: {median_time(request):.0f} us")


def main() -> None:
    with tempfile.TemporaryDirectory(dir=".") as data, ringlite.Cluster(data) as cluster:
        leader = cluster.leader()
        follower = next(node for node in cluster.nodes.values() if node is not leader)
        leader.connect("main.db").execute("CREATE TABLE t (id INTEGER PRIMARY KEY, note TEXT)")
        compare_writes("leader", str(leader.address))
        compare_writes("follower", str(follower.address))
        for timeout in (None, 2.0):
            time_connections(f"ringlite://{follower.address}/main.db", timeout)


if __name__ == "__main__":
    main()
