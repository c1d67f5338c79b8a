"""Runs the integration suites of the clients for Python on three nodes of Ringlite, then our own.

usage: suites.py FOLDER [pytest's options]

The suites come with the clients' source packages. FOLDER keeps these between runs. The slow
ones run only if the variable CLIENTS_LONG is set.
"""

import os
import re
import signal
import subprocess
import sys
import tarfile
from pathlib import Path

import harness

import nodes

HERE = Path(__file__).parent
VERSION = "0.8.0"

# dqlite refuses these, and a test wants that. Here drivers may set them: docs/reference/sql.md,
# "PRAGMAs".
TAKEN_PRAGMAS = {
    "journal_mode = WAL": "it is WAL already",
    "page_size = 4096": "it is that large already",
    "wal_autocheckpoint = 1000": "without an effect",
    "synchronous = OFF": "without an effect",
    "read_uncommitted = 1": "without an effect",
    "read_uncommitted": "reading it is harmless",
    "locking_mode": "reading it is harmless",
}

# Each suite, and its tests that are left out.
SUITES = {
    "dqlite_client": [],
    "dqlite_dbapi": [
        f"test_pragma_deny_list.py::test_denied_pragma_raises_database_error_{way}[PRAGMA {pragma}]"
        for way in ["sync", "async"]
        for pragma in TAKEN_PRAGMAS
    ],
    "sqlalchemy_dqlite": [
        # It wants transactions to fail that have read before others wrote. Here they go on, if what
        # they have read is still the same: docs/reference/sql.md, "Deferred transactions".
        "test_dqlite_session_mode_execution_option.py::"
        "test_deferred_mode_restores_legacy_snapshot_race"
    ],
}
SLOW_SUITES = {"dqlite_dbapi", "sqlalchemy_dqlite"}


def fetch(package: str, folder: Path) -> Path:
    """The source package, as its authors released it."""
    place = folder / f"{package}-{VERSION}"
    if not place.exists():
        pip = [sys.executable, "-m", "pip", "download", "--quiet", "--no-deps", "--no-binary=:all:"]
        options = ["--no-build-isolation", f"--dest={folder}", f"{package}=={VERSION}"]
        subprocess.run([*pip, *options], check=True)
        with tarfile.open(f"{place}.tar.gz") as archive:
            archive.extractall(folder, filter="data")
    return place


def adapt(tests: Path, addresses: list[str]) -> None:
    """Puts our nodes' addresses where tests have some written down, and free ones for nobody's."""
    known = {f"localhost:{9001 + number}": address for number, address in enumerate(addresses)}
    nobody = harness.free_address()
    known |= dict.fromkeys(["127.0.0.1:9099", "localhost:1", "127.0.0.1:1"], nobody)
    pattern = re.compile(r"\b(" + "|".join(map(re.escape, known)) + r")\b")
    for file in tests.rglob("*.py"):
        original = file.with_suffix(".original")
        if not original.exists():
            original.write_text(file.read_text())
        file.write_text(pattern.sub(lambda found: known[found[0]], original.read_text()))


def main() -> int:
    folder, options = Path(sys.argv[1]).resolve(), sys.argv[2:]
    folder.mkdir(parents=True, exist_ok=True)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    pytest = [sys.executable, "-m", "pytest", "-q", "--tb=short", "-p", "no:cacheprovider"]
    # One test of dqlite-dbapi has 5,000 commits, which take minutes while other stages run.
    pytest += ["--timeout=600", *options]
    failed = []
    with nodes.cluster(3) as started:
        addresses = list(started)
        environment = os.environ | {
            "DQLITE_TEST_CLUSTER": addresses[0],
            "DQLITE_TEST_CLUSTER_NODES": ",".join(addresses),
            "PYTHONPATH": f"{HERE}:{HERE.parents[1] / 'python'}",
        }
        for package, left_out in SUITES.items():
            if package in SLOW_SUITES and not os.environ.get("CLIENTS_LONG"):
                continue
            place = fetch(package, folder)
            adapt(place / "tests" / "integration", addresses)
            print(f"== {package}", flush=True)
            command = [*pytest, "-p", "dqlitetestlib.fixtures", "tests/integration"]
            command += [f"--deselect=tests/integration/{test}" for test in left_out]
            if subprocess.run(command, cwd=place, env=environment).returncode:
                failed.append(package)
        print("== our own", flush=True)
        if subprocess.run([*pytest, str(HERE)], cwd=HERE, env=environment).returncode:
            failed.append("our own")
    if failed:
        print("failed:", ", ".join(failed))
    return len(failed)


if __name__ == "__main__":
    sys.exit(main())
