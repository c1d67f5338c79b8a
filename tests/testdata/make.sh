#!/usr/bin/env bash
# Makes data directories as a version of `ringlite` leaves them, each as an archive in the current
# directory, with a dump of what the same version finds in it.
set -euo pipefail

if (($# != 1)); then
  echo "usage: cd tests/testdata/VERSION && ../make.sh BINARY" >&2
  exit 2
fi
ringlite=$(realpath "$1")
archives=$PWD
work=$(mktemp -d)
node=
trap '[[ -z $node ]] || kill -9 "$node"; rm -rf "$work"' EXIT
cd "$work"

fail() {
  echo "$1" >&2
  exit 1
}

# Starts a node at any port, and sets `node` and `address`.
start() {
  : >words
  "$ringlite" serve "$@" --listen 127.0.0.1:0 2>words &
  node=$!
  until address=$(sed -n 's/.*listening on //p' words) && [[ -n $address ]]; do
    kill -0 "$node" || fail "$(cat words)"
    sleep 0.01
  done
}

stop() {
  kill "$node"
  wait "$node"
  node=
}

sql() {
  "$ringlite" shell "$address" --db "$1" "$2"
}

# A table of each kind of value, with what hangs on it.
fill() {
  sql "$1" "
    CREATE TABLE person (id INTEGER PRIMARY KEY, name TEXT NOT NULL, height REAL, photo BLOB, note);
    CREATE INDEX person_by_name ON person (name);
    CREATE TABLE change (person INTEGER, name TEXT);
    CREATE TRIGGER person_changed AFTER UPDATE ON person
      BEGIN INSERT INTO change VALUES (old.id, old.name); END;
    CREATE TABLE empty (a, b UNIQUE);
    CREATE TABLE written (number INTEGER PRIMARY KEY, text);
    INSERT INTO person VALUES
      (1, 'Zoë Ångström', 1.71, x'00ff10', NULL),
      (2, 'Łukasz Müller-Ørsted', 0.1, zeroblob(5000), 9007199254740993),
      (9007199254740995, '李小龍 🦀', -1e300, x'', -9223372036854775808);
    UPDATE person SET name = 'Zoé' WHERE id = 1;"
}

# Restores a file that somebody else writes meanwhile, so that it is given up when it is sent.
give_up_a_restore() {
  sqlite3 moving "CREATE TABLE t AS SELECT zeroblob(3000000)"
  "$ringlite" restore "$address" given-up.db moving 2>/dev/null &
  local restore=$!
  while kill -0 "$restore" 2>/dev/null; do touch moving; done
  if wait "$restore"; then fail "a file was restored although it was written meanwhile"; fi
  rm moving
}

# The second life of the databases: all that a log can hold.
change() {
  local name
  for name in "$@"; do
    sql "$name" "UPDATE person SET note = 'ça va' WHERE id = 1; DELETE FROM person WHERE id = 2"
    # More than a MiB of pages that are not zero: several entries.
    sql "$name" "INSERT INTO person (name, note)
      VALUES ('large', replace(hex(zeroblob(700000)), '00', 'ab'))"
    "$ringlite" cluster create "$address" "$name-dropped"
    sql "$name-dropped" "CREATE TABLE t AS SELECT 1"
    "$ringlite" cluster drop "$address" "$name-dropped"
    sql "$name-replaced" "CREATE TABLE t AS SELECT 'before'"
    sqlite3 file "PRAGMA page_size = 1024; CREATE TABLE t AS SELECT 'après', 1.5"
    "$ringlite" restore "$address" "$name-restored" file
    "$ringlite" restore --replace "$address" "$name-replaced" file
    rm file
    # The log then has a write record.
    curl --silent --fail --noproxy '*' --header "Idempotency-Key: $name" \
      "http://$address/db/execute?database=$name" --data '["UPDATE person SET height = 1.8"]'
  done >/dev/null
  give_up_a_restore
}

# Kills the node while rows are being written to each of the databases.
kill_a_writing_node() {
  local name file writers=()
  for name in "$@"; do
    seq -f 'INSERT INTO written VALUES (%.0f, "é");' 1000000 |
      "$ringlite" shell "$address" --db "$name" >/dev/null 2>&1 &
    writers+=("$!")
  done
  for name in "$@"; do
    until [[ $(sql "$name" "SELECT 'there' FROM written WHERE number = 20") == *there* ]]; do
      :
    done
  done
  kill -9 "$node" "${writers[@]}"
  wait "$node" "${writers[@]}" 2>/dev/null || true
  node=
  # The kernel may still be writing for it.
  while "$ringlite" inspect data | grep '"in_use": true' >/dev/null; do :; done
  for file in data/shard-*/databases/*.db; do
    [[ $(sqlite3 "file:$file?immutable=1" "SELECT count(*) FROM written") == 0 ]] ||
      fail "$file has what only the log should have; was the machine busy?"
  done
}

# Dumps what a node finds in a copy of the data.
dump() {
  local name names
  mkdir expected
  cp -a data copy
  start copy
  names=$("$ringlite" cluster databases "$address" | sed -n 's/.*"name": "\(.*\)".*/\1/p')
  for name in $names; do
    "$ringlite" shell "$address" --db "$name" .dump >"expected/$name.sql"
  done
  stop
}

# Moves directories into an archive. Segments are mostly zeros.
pack() {
  tar --create --sparse --hole-detection=raw --xattrs --sort=name \
    --owner=0 --group=0 --numeric-owner "${@:2}" | gzip -9n >"$archives/$1.tar.gz"
  rm -r "${@:2}"
}

# The data of a node with so many shards that was stopped, or killed, in its second life.
make() {
  local archive=$1 end=$2 shards=$3 name
  shift 3
  start data --shards "$shards" --leader-priority 7
  for name in "$@"; do fill "$name"; done
  stop
  start data
  change "$@"
  case $end in
    stopped) stop ;;
    killed) kill_a_writing_node "$@" ;;
  esac
  dump
  pack "$archive" data expected
  rm -r copy
}

# Users, and a transaction too large for memory, in a node that is killed before a checkpoint.
make_with_users() {
  "$ringlite" certificates keys --host 127.0.0.1 --client root >/dev/null
  local -x RINGLITE_TLS_CA=keys/ca.pem
  local -x RINGLITE_TLS_CERT=keys/client-root.pem RINGLITE_TLS_KEY=keys/client-root.key
  local own=(--tls-cert keys/127.0.0.1.pem --tls-key keys/127.0.0.1.key --wal-size 1GiB)
  start data "${own[@]}"
  fill main.db
  "$ringlite" user add "$address" root
  "$ringlite" user add "$address" writer --grant read,write --on main.db
  stop
  start data "${own[@]}"
  "$ringlite" user add "$address" reader --grant read --password-from <(echo "correct horse")
  sql main.db "INSERT INTO written
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 6000)
    SELECT i, printf('%d %.3500c', i, 'x') FROM n"
  kill -9 "$node"
  wait "$node" 2>/dev/null || true
  node=
  while "$ringlite" inspect data | grep '"in_use": true' >/dev/null; do :; done
  (($(stat --format %s data/shard-0/databases/main.db) < 1000000)) ||
    fail "the large transaction was checkpointed; was the machine busy?"
  pack users-killed data
}

# Waits until the backup restores a database in which a query finds a row, and prints its moment.
backed_up() {
  until "$ringlite" archive restore backup "$1" probe --replace --key backup.key >restored 2>&1 &&
    [[ -n $(sqlite3 probe "$2" 2>/dev/null) ]]; do
    sleep 0.2
  done
  grep --only-matching --max-count=1 '[0-9-]*T[0-9:.]*Z' restored
}

# An encrypted backup of two shards, with compacted objects, a replaced and a dropped database.
make_backup() {
  local name number
  "$ringlite" archive keygen backup.key
  start data --shards 2 --backup-to "$PWD/backup" --backup-key backup.key \
    --backup-interval 1s --backup-coarse-interval 3s
  for name in main.db a.db replaced.db dropped.db; do fill "$name"; done
  for name in main.db a.db replaced.db dropped.db; do
    backed_up "$name" "SELECT 1 FROM change"
  done | sort | tail -n 1 >moment
  mkdir earlier
  for name in main.db replaced.db dropped.db; do sql "$name" .dump >"earlier/$name.sql"; done
  sqlite3 file "PRAGMA page_size = 1024; CREATE TABLE t AS SELECT 'après', 1.5"
  "$ringlite" restore --replace "$address" replaced.db file
  "$ringlite" cluster drop --yes "$address" dropped.db
  for number in {1..8}; do
    for name in main.db a.db; do sql "$name" "INSERT INTO written VALUES ($number, 'é')"; done
    backed_up main.db "SELECT 1 FROM written WHERE number = $number"
  done
  stop
  dump
  pack backup data backup backup.key expected earlier moment
  rm -r copy file
}

# A change stream that is only in the log, a cursor within it, and the batches after that cursor.
make_changes() {
  start data
  fill main.db
  sql main.db "CREATE TABLE \"a b\" (k TEXT PRIMARY KEY, v) WITHOUT ROWID;
    PRAGMA capture_changes = '*'; PRAGMA change_retention = '1GiB, 100years'"
  stop
  start data
  sql main.db "INSERT INTO written VALUES (1, 'before the cursor')"
  "$ringlite" watch "$address" --from copy --count 1 |
    sed -n 's/.*"cursor": *"\([^"]*\)".*/\1/p' >cursor
  sql main.db "UPDATE person SET height = 2, photo = x'ff00' WHERE id = 1"
  sql main.db "BEGIN; INSERT INTO \"a b\" VALUES ('é', NULL); DELETE FROM written; COMMIT"
  sql main.db "ALTER TABLE written ADD note"
  # Two batches.
  sql main.db "INSERT INTO written
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 20)
    SELECT i, printf('%.1000c', 'x'), i FROM n"
  "$ringlite" watch "$address" --cursor "$(<cursor)" --count 5 >batches
  tail -n 1 batches | grep '"last": *true'
  kill -9 "$node"
  wait "$node" 2>/dev/null || true
  node=
  while "$ringlite" inspect data | grep '"in_use": true' >/dev/null; do :; done
  pack changes-killed data cursor batches
}

make stopped stopped 1 main.db
make killed killed 1 main.db
# The second database is in the second shard.
make two-shards-stopped stopped 2 main.db a.db
make two-shards-killed killed 2 main.db a.db
make_with_users >/dev/null
make_backup >/dev/null
make_changes >/dev/null
