#!/usr/bin/env bash
# Builds `ringlite` with profile-guided optimisation, from the profile of a cluster under load.
#
#   bench/optimised-build.sh
#
# It takes as long as two release builds and half a minute, and needs
#
#   cargo install cargo-pgo && rustup component add llvm-tools
#
# The nodes' own counts matter: with those of the clients alone, both take 4 % longer than in the
# ordinary build. SQLite could be counted too, which brings some 5 % more for commits, but needs a clang
# of the LLVM version that Rust has. clang without counts brings nothing.
set -euo pipefail
cd "$(git -C "$(dirname "$0")" rev-parse --show-toplevel)"
host=$(rustc --print host-tuple)
program=${CARGO_TARGET_DIR:-target}/$host/release/ringlite
port=${PORT:-23100}
data=$(mktemp --directory "$PWD/optimised-build-XXXXXX")
nodes=()
end() {
  # Not killed: a node writes down what it has counted when it stops.
  for node in "${nodes[@]}"; do kill "$node" 2>/dev/null || true; done
  wait
  rm -rf "$data"
}
trap end EXIT

cargo pgo build -- --package ringlite
"$program" serve "$data/1" --listen "127.0.0.1:$port" &
nodes+=($!)
for id in 2 3; do
  "$program" serve "$data/$id" --listen "127.0.0.1:$((port + id))" --join "127.0.0.1:$port" &
  nodes+=($!)
done
# Until all three vote.
while [[ $("$program" cluster status "127.0.0.1:$port" | grep -o '"voter"' | wc -l) -lt 3 ]]; do
  sleep 0.2
done
{
  echo 'CREATE TABLE work (id INTEGER PRIMARY KEY, text TEXT);'
  for id in {1..20000}; do
    echo "INSERT INTO work (text) VALUES ('a text of some length, which is number $id');"
    echo "SELECT text FROM work WHERE id = $((id / 2 + 1));"
  done
} | "$program" shell "127.0.0.1:$port" >/dev/null
end
trap - EXIT
cargo pgo optimize build -- --package ringlite
echo "built: $program"
