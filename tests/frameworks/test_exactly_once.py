"""Autocommit writes of Django and SQLAlchemy count once, while $KILLS leaders are killed."""

import contextlib
import os
import sys
import threading
import urllib.request
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import ringlite
from harness import TIMEOUT_SECONDS, Cluster, free_address, spawn, until

KILLS = int(os.environ.get("KILLS", "2"))
FRAMEWORKS = ["django", "sqlalchemy"]


def get(address: str, path: str) -> bytes:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{address}/{path}", timeout=TIMEOUT_SECONDS) as response:
        return bytes(response.read())


def count_during_kills(cluster: Cluster, address: str) -> Counter[str]:
    """Returns the requests of each framework. Any response with an error status fails the test."""
    done, requests = threading.Event(), list(FRAMEWORKS)

    def count(framework: str) -> None:
        while not done.is_set():
            get(address, framework)
            requests.append(framework)

    def wait_for_requests() -> None:
        goal = len(requests) + 20
        until("requests succeed", lambda: len(requests) >= goal or any(c.done() for c in clients))

    with ThreadPoolExecutor(6) as pool:
        clients = [pool.submit(count, framework) for framework in FRAMEWORKS * 3]
        try:
            for _ in range(KILLS):
                wait_for_requests()
                with cluster.leader_killed():
                    wait_for_requests()
        finally:
            done.set()
        for client in clients:
            client.result()
    return Counter(requests)


def test_forked_workers_keep_an_exact_count(cluster: Cluster, database: str) -> None:
    with contextlib.closing(ringlite.connect(f"ringlite://{cluster.hosts}/{database}")) as db:
        db.executescript(
            "CREATE TABLE counter (framework, n);"
            "INSERT INTO counter VALUES ('django', 0), ('sqlalchemy', 0)"
        )
        address = free_address()
        settings = {"HOSTS": cluster.hosts, "DATABASE": database, "URL": cluster.url(database)}
        environment = os.environ | {f"COUNTER_{name}": value for name, value in settings.items()}
        command = [sys.executable, "-m", "gunicorn", "--workers=4", "--preload"]
        command += [f"--bind={address}", "--no-control-socket", "counter_site"]
        server = spawn(*command, signal="TERM", cwd=Path(__file__).parent, env=environment)
        try:
            until("gunicorn responds", lambda: get(address, ""))
            counts = count_during_kills(cluster, address)
        finally:
            server.terminate()
            server.wait()
        assert dict(db.execute("SELECT framework, n FROM counter")) == counts
