#!/usr/bin/env bash
# Repeats the stored run, and regenerates the manual's figures and charts from it.
#
# It takes about two hours after the build. It needs an idle machine, root, a checkout without
# uncommitted changes, and all the systems that bench/README.md lists under "Installing other
# systems".
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=bench/profile.sh
source bench/profile.sh
host=$(rustc --print host-tuple)
with_profile cargo build --release --locked --target "$host" --package ringlite-bench
bench=${CARGO_TARGET_DIR:-target}/$host/release/ringlite-bench
run=docs/benchmarks

"$bench" --full --json $run/run.json
# No run is discarded, so that the published tails include the machine's own stalls.
"$bench" tails --only steady,backup,deletes,leader-frozen --seconds 20 --repetitions 3 \
  --steal-max 100 --json $run/tails.json
"$bench" links --only indexed/32,indexed/1@100Mbit,update-many/1@100Mbit --seconds 4 \
  --repetitions 3 --json $run/links.json
"$bench" --delay 1000 --systems ringlite,ringlite-http,dqlite,rqlite,etcd --only /3/ \
  --workloads insert-100,read --connections 1,64 --seconds 3 --repetitions 3 --json $run/delay.json
"$bench" publish
