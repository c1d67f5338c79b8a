"""Three processes embed a node each, and write without a pause. The one that leads is killed, and
later started again. Each node then has every row that was acknowledged to any of them.

It runs in an empty directory, with LeakSanitizer loaded.
"""

import ctypes
import gc
import logging
import multiprocessing
import os
import signal
import time
from collections.abc import Callable
from typing import Any

import ringlite

IDS = (1, 2, 3)
WRITES_EACH_STEP = 50


class Shared(ctypes.Structure):
    """What the processes share, by the ids of their nodes. It has no lock that one could die in."""

    _fields_ = (
        ("acknowledged", ctypes.c_long * 4),
        ("leads", ctypes.c_bool * 4),
        ("has_written", ctypes.c_bool * 4),
        ("has_checked", ctypes.c_bool * 4),
        ("is_enough", ctypes.c_bool),
    )


def wait_until(holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while not holds():
        assert time.monotonic() < deadline
        time.sleep(0.005)


def write_surely(db: ringlite.Connection, key: tuple[int, int], may_be_there: bool) -> None:
    """Writes two rows. They may be there already only if an outcome was unknown."""
    while True:
        try:
            with db:
                db.execute("INSERT INTO t VALUES (?, ?, 0)", key)
                db.execute("INSERT INTO t VALUES (?, ?, 1)", key)
            return
        except ringlite.RetryableError:
            pass
        except ringlite.OutcomeUnknownError:
            may_be_there = True
        except ringlite.IntegrityError:
            assert may_be_there
            return


def missing(db: ringlite.Connection, shared: Shared) -> set[tuple[int, int, int]]:
    keys = [(i, n + 1) for i in IDS for n in range(shared.acknowledged[i])]
    return {(*key, half) for key in keys for half in (0, 1)} - set(db.execute("SELECT * FROM t"))


def live(node_id: int, members: dict[int, str], shared: Shared) -> None:
    with ringlite.Node(
        f"node-{node_id}", id=node_id, cluster=members, election_timeout="1s"
    ) as node:
        node.wait_for_leader(60)
        db = node.connect()
        db.execute("CREATE TABLE IF NOT EXISTS t (id, n, half, PRIMARY KEY (id, n, half))")
        was_killed = shared.acknowledged[node_id] > 0
        while not shared.is_enough:
            write_surely(db, (node_id, shared.acknowledged[node_id] + 1), was_killed)
            shared.acknowledged[node_id] += 1
            shared.leads[node_id] = node.status()["role"] == "leader"
            was_killed = False
        shared.has_written[node_id] = True
        wait_until(lambda: all(shared.has_written[1:]))
        assert not missing(db, shared)
        local = node.connect(read_level="local")
        wait_until(lambda: not missing(local, shared))
        shared.has_checked[node_id] = True
        wait_until(lambda: all(shared.has_checked[1:]))


def live_and_leave_nothing(*arguments: Any) -> None:
    logging.getLogger("ringlite").setLevel(logging.ERROR)
    descriptors = os.listdir("/proc/self/fd")
    live(*arguments)
    gc.collect()
    wait_until(lambda: len(os.listdir("/proc/self/fd")) <= len(descriptors))
    assert ctypes.CDLL(None)["__lsan_do_recoverable_leak_check"]() == 0
    kinds = ringlite.Node, ringlite.Connection, ringlite.Cursor
    assert not [left for left in gc.get_objects() if isinstance(left, kinds)]


def main() -> None:
    # In the child of a fork the interpreter itself loses some locks.
    context = multiprocessing.get_context("spawn")
    shared = context.RawValue(Shared)
    members = dict(zip(IDS, ringlite._native.free_addresses(len(IDS)), strict=True))

    def start(node_id: int) -> Any:
        arguments = node_id, members, shared
        process = context.Process(target=live_and_leave_nothing, args=arguments, daemon=True)
        process.start()
        return process

    def await_writes_of(*ids: int) -> None:
        goals = {i: shared.acknowledged[i] + WRITES_EACH_STEP for i in ids}
        wait_until(lambda: all(shared.acknowledged[i] >= goal for i, goal in goals.items()))

    processes = {node_id: start(node_id) for node_id in IDS}
    await_writes_of(*IDS)
    leader = list(shared.leads).index(True)
    processes[leader].kill()
    processes[leader].join()
    assert processes[leader].exitcode == -signal.SIGKILL
    await_writes_of(*set(IDS) - {leader})
    processes[leader] = start(leader)
    await_writes_of(*IDS)
    shared.is_enough = True
    for process in processes.values():
        process.join()
        assert process.exitcode == 0
    writes = sum(shared.acknowledged)
    print(f"leader {leader} killed: all {writes} acknowledged writes are on each node, no leak")


if __name__ == "__main__":
    main()
