# shellcheck shell=bash disable=SC2154 # `run` sources this file, and sets the variables.
# Checks with nodes under qemu's user-mode emulation, which has 4 KiB pages and no io_uring.

ARCHITECTURES=(x86_64 "${FOREIGN[@]}")

client() {
  timeout 10m "$RINGLITE" "$@"
}

# wait_until DESCRIPTION COMMAND...
wait_until() {
  local deadline=$((SECONDS + 300))
  until "${@:2}"; do
    ((SECONDS < deadline)) || fail "timed out waiting for $1"
    sleep 0.2
  done
}

# A cluster member cannot listen on port 0. These ports are below those that the kernel assigns.
free_port() {
  local port=$((10000 + RANDOM % 10000))
  while grep -qs "$(printf ':%04X ' "$port")" /proc/net/tcp{,6}; do ((++port)); done
  echo "$port"
}

is_listening() {
  kill -0 "$node" || fail "a node has exited: $(<"$1")"
  address=$(sed -n 's/.*listening on //p' "$1")
  [[ -n $address ]]
}

# start ARCHITECTURE DIRECTORY [OPTION...]: starts a node, and sets `node` and `address`.
start() {
  local program=("$RINGLITE")
  if [[ $1 != x86_64 ]]; then
    program=("qemu-${1/powerpc/ppc}-static" -L "/usr/$1-linux-gnu" "$(built "$1" ringlite)")
  fi
  : >"$2.log"
  # An emulated debug build is too slow for the default timeouts.
  "${program[@]}" serve "${@:2}" --listen "127.0.0.1:$(free_port)" --heartbeat 500ms \
    --election-timeout 5s --statement-timeout 0 --save-power 2>"$2.log" &
  node=$!
  wait_until "the node in $2" is_listening "$2.log"
}

stop() {
  kill "$1"
  wait "$1" || fail "a node did not stop cleanly; see the logs in $work"
}

# write ADDRESS: runs the workload, and verifies the indexes, which other architectures may have
# written.
write() {
  client shell "$1" <"$tests/workload.sql" >/dev/null
  check_integrity "$1" main.db
}

# check_integrity ADDRESS DATABASE
check_integrity() {
  local result
  result=$(client shell "$1" --db "$2" "PRAGMA integrity_check")
  [[ $result == '[{"integrity_check":"ok"}]' ]] || fail "$2 is corrupt: $result"
}

# digests ADDRESS [OPTION...]: prints the name and digest of each database of a node.
digests() {
  local names name
  names=$(client cluster databases "$1" | jq --exit-status --raw-output '.[].name')
  for name in $names; do
    client cluster digest "$1" "$name" "${@:2}" | jq --raw-output '.database + " " + .digest'
  done
}

# expect_digests EXPECTED DESCRIPTION ADDRESS [OPTION...]
expect_digests() {
  local found
  found=$(digests "${@:3}")
  [[ $found == "$1" ]] || fail "$2: the digests are $found instead of $1"
}

# open_copy ARCHITECTURE DIRECTORY DIGESTS: starts a node on a copy of a data directory.
open_copy() {
  cp --archive "$2" "$2-on-$1"
  start "$1" "$2-on-$1"
  expect_digests "$3" "$2 on $1" "$address"
}

# The data of released versions opens with the same pages as on x86-64, where
# tests/tests/system/released_data.rs checks its contents.
released_data() {
  local archive directory expected architecture
  for archive in tests/testdata/*/{,two-shards-}{stopped,killed}.tar.gz; do
    directory=$(mktemp --directory "$work/released-XXXX")
    tar --extract --xattrs --file "$archive" --directory "$directory"
    cp --archive "$directory/data" "$directory/reference"
    start x86_64 "$directory/reference"
    expected=$(digests "$address")
    stop "$node"
    for architecture in "${FOREIGN[@]}"; do
      open_copy "$architecture" "$directory/data" "$expected"
      check_integrity "$address" main.db
      stop "$node"
    done
    rm -r "$directory"
    echo "$archive: equal digests"
  done
}

# has_status ADDRESS FILTER
has_status() {
  client cluster status "$1" | jq --exit-status "$2" >/dev/null
}

# Each architecture leads in turn, and changes what the others have written.
mixed_cluster() {
  local architecture nodes=() addresses=() leader index expected member
  for architecture in "${ARCHITECTURES[@]}"; do
    start "$architecture" "$work/mixed-$architecture" ${addresses:+--join "${addresses[0]}"}
    nodes+=("$node") addresses+=("$address")
  done
  wait_until "three voters" has_status "$address" '[.members[].role] == ["voter","voter","voter"]'
  for leader in 1 2 0; do
    address=${addresses[leader]}
    client cluster transfer "$address" "$address" >/dev/null
    write "$address"
    has_status "$address" '.role == "leader"' || fail "${ARCHITECTURES[leader]} does not lead"
    index=$(client cluster status "$address" | jq .commit_index)
    expected=$(digests "$address" --index "$index")
    for member in 0 1 2; do
      expect_digests "$expected" "${ARCHITECTURES[member]}" "${addresses[member]}" --index "$index"
    done
    echo "${ARCHITECTURES[leader]} leads, and all nodes have $expected"
  done
  for node in "${nodes[@]}"; do stop "$node"; done
}

# make_data ARCHITECTURE DIRECTORY stopped|killed: writes a data directory, and sets `expected` to
# its digests.
make_data() {
  start "$1" "$2"
  write "$address"
  expected=$(digests "$address")
  if [[ $3 == stopped ]]; then
    stop "$node"
  else
    kill -KILL "$node"
    wait "$node" 2>/dev/null || true
  fi
}

moved_data() {
  local from end to expected
  for from in "${ARCHITECTURES[@]}"; do
    for end in stopped killed; do
      make_data "$from" "$work/$end-$from" "$end"
      for to in "${ARCHITECTURES[@]}"; do
        [[ $to != "$from" ]] || continue
        open_copy "$to" "$work/$end-$from" "$expected"
        write "$address"
        stop "$node"
        echo "$end on $from, opened on $to: $expected"
      done
    done
  done
}
