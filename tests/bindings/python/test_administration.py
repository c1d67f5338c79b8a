"""Membership changes, leadership and restores."""

import sqlite3
from pathlib import Path

import pytest
import ringlite
from conftest import follower_of, ids


def test_leadership_and_members_change(tmp_path: Path) -> None:
    with ringlite.Cluster(tmp_path, election_timeout="1s") as cluster:
        old, new = cluster.leader(), follower_of(cluster)
        old_id = old.status()["id"]
        assert (old.is_leader, new.is_leader) == (True, False)
        assert not new.wait_for_leadership(True, 0.01)
        new.transfer_leadership(new.status()["id"])
        assert new.wait_for_leadership(True, 60)
        assert old.wait_for_leadership(False, 60)

        def roles() -> dict[int, str]:
            return {member["id"]: member["role"] for member in new.status()["members"]}

        new.assign_role(old_id, "spare")
        assert roles()[old_id] == "spare"
        with pytest.raises(ringlite.ProgrammingError, match="voter"):
            new.assign_role(old_id, "chief")  # type: ignore[arg-type]
        new.assign_role(old_id, None)
        new.remove_member(old_id)
        new.add_member(9, *ringlite._native.free_addresses(1))
        assert set(roles()) == {1, 2, 3, 9} - {old_id}


def test_a_sqlite_file_is_restored(node: ringlite.Node, name: str, tmp_path: Path) -> None:
    source = sqlite3.connect(path := tmp_path / "source.db")
    source.executescript("CREATE TABLE t (id); INSERT INTO t VALUES (1)")
    node.restore(name, path)
    source.executescript("INSERT INTO t VALUES (2)")
    source.close()
    with pytest.raises(ringlite.Error, match="exists"):
        node.restore(name, path)
    assert ids(node.connect(name)) == [1]
    node.restore(name, path, replace=True)
    assert ids(node.connect(name)) == [1, 2]
    node.connect(name).execute("PRAGMA capture_changes = 't'")
    node.restore(name, path, replace=True)
    settings = node.connect(name).execute("SELECT data FROM _ringlite_changes WHERE id = 0")
    assert '["t"]' in settings.fetchone()[0]
