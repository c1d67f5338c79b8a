"""The example in docs/examples/django, under gunicorn with three workers and on three nodes."""

import contextlib
import http.cookiejar
import os
import subprocess
import sys
import threading
import urllib.parse
import urllib.request
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import django
import pytest
import ringlite
from harness import EXAMPLES, TIMEOUT_SECONDS, Cluster, free_address, spawn, until

EXAMPLE = EXAMPLES / "django"

# The workers inherit an open connection, as they do from an application that queries on import.
CONNECT_BEFORE_FORK = """
def when_ready(server):
    from django.db import connection
    connection.settings_dict["CONN_MAX_AGE"] = None
    assert "polls_question" in connection.introspection.table_names()
"""


class Browser:
    def __init__(self, address: str) -> None:
        self._address = address
        self._cookies = http.cookiejar.CookieJar()
        self._opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor(self._cookies)
        )

    def get(self, path: str, body: bytes | None = None) -> str:
        with self._opener.open(f"http://{self._address}{path}", body, TIMEOUT_SECONDS) as response:
            return str(response.read().decode())

    def post(self, path: str, **form: object) -> str:
        [token] = (cookie.value for cookie in self._cookies if cookie.name == "csrftoken")
        body = urllib.parse.urlencode(form | {"csrfmiddlewaretoken": token})
        return self.get(path, body.encode())


def manage(*arguments: str) -> str:
    command = [sys.executable, str(EXAMPLE / "manage.py"), *arguments]
    result = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    assert result.returncode == 0, result.stdout
    return result.stdout


@pytest.fixture(autouse=True)
def _environment(cluster: Cluster, database: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGLITE_HOSTS", cluster.hosts)
    monkeypatch.setenv("RINGLITE_DATABASE", database)
    monkeypatch.setenv("SECRET_KEY", "test")
    monkeypatch.setenv("DJANGO_SUPERUSER_PASSWORD", "secret")


@contextlib.contextmanager
def gunicorn(directory: Path, preload: bool) -> Iterator[str]:
    address, config = free_address(), directory / "gunicorn.conf.py"
    config.write_text(CONNECT_BEFORE_FORK if preload else "")
    command = [sys.executable, "-m", "gunicorn", "--workers=3", f"--bind={address}"]
    command += [f"--config={config}", "--no-control-socket", *(["--preload"] if preload else [])]
    server = spawn(*command, "mysite.wsgi", signal="TERM", cwd=EXAMPLE)
    try:
        until("gunicorn responds", lambda: Browser(address).get("/"))
        yield address
    finally:
        server.terminate()
        server.wait()


@pytest.mark.parametrize("preload", [True, False], ids=["preload", "plain"])
def test_the_site(cluster: Cluster, database: str, tmp_path: Path, preload: bool) -> None:
    manage("migrate")
    manage("createsuperuser", "--no-input", "--username=admin", "--email=admin@example.com")
    with gunicorn(tmp_path, preload) as address:
        administer(Browser(address))
        votes = vote_during_a_failover(cluster, address)
        assert f"Tea: {votes}<" in Browser(address).get("/1/")
    with contextlib.closing(ringlite.connect(f"ringlite://{cluster.hosts}/{database}")) as db:
        assert db.execute("SELECT count(*) FROM polls_ballot").fetchone() == (votes,)


def administer(browser: Browser) -> None:
    browser.get("/admin/login/")
    page = browser.post("/admin/login/", username="admin", password="secret", next="/admin/")
    assert "Site administration" in page
    # This is still the previous year in UTC.
    published = {"published_0": "2025-01-01", "published_1": "00:30"}
    browser.post("/admin/polls/question/add/", text="Milk?", **published)
    page = browser.post("/admin/polls/question/1/change/", text="Tea or coffee?", **published)
    assert "was changed successfully" in page
    browser.post("/admin/polls/choice/add/", question=1, text="Tea", votes=0)
    assert "coffee" in browser.get("/admin/polls/question/?published__year=2025&q=tea")
    assert "coffee" in browser.get("/?day=2025-01-01&match=%5Etea")
    assert "coffee" not in browser.get("/?day=2024-12-31")
    assert "coffee" not in browser.get("/?match=%5Ecoffee")


def vote_during_a_failover(cluster: Cluster, address: str) -> int:
    """Returns the number of votes. Any response with an error status fails the test."""
    done = threading.Event()
    keys: list[uuid.UUID] = []

    def vote() -> None:
        browser = Browser(address)
        browser.get("/1/")
        while not done.is_set():
            key = uuid.uuid4()
            browser.post("/1/vote/", choice=1, key=key)
            keys.append(key)

    def wait_for_votes() -> None:
        goal = len(keys) + 20
        until("votes are counted", lambda: len(keys) >= goal or any(v.done() for v in voters))

    with ThreadPoolExecutor(6) as pool:
        voters = [pool.submit(vote) for _ in range(6)]
        try:
            wait_for_votes()
            with cluster.leader_killed():
                wait_for_votes()
        finally:
            done.set()
        for voter in voters:
            voter.result()
    return len(keys)


@pytest.mark.parametrize("processes", [1, 2])
def test_the_test_runner(cluster: Cluster, database: str, processes: int) -> None:
    if processes > 1 and django.VERSION < (6,):
        pytest.skip("Django 5.2 cannot start workers with Python's default method, forkserver")
    # A database that an interrupted run left is replaced.
    url = f"ringlite://{cluster.hosts}/test_{database}"
    with contextlib.closing(ringlite.connect(url)) as db:
        db.execute("CREATE TABLE polls_question (stale)")
    assert "Ran 3 tests" in manage("test", "--no-input", f"--parallel={processes}", "polls")
    status = [os.environ["RINGLITE"], "cluster", "databases", cluster.leader()]
    assert database not in subprocess.check_output(status, text=True)


def test_the_migrations_match_the_models() -> None:
    manage("makemigrations", "--check", "--dry-run")
