#!/usr/bin/env bash
# Repeats the stored run, and regenerates the manual's figures from it: publish.sh [REPETITIONS]
#
# It needs an idle machine, root, a checkout without uncommitted changes, and all the systems that
# bench/README.md lists under "Installing other systems".
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=bench/profile.sh
source bench/profile.sh
host=$(rustc --print host-tuple)
with_profile cargo build --release --locked --target "$host" --package ringlite-bench
bench=${CARGO_TARGET_DIR:-target}/$host/release/ringlite-bench

"$bench" --full --repetitions "${1:-5}" --json bench/run.jsonl
"$bench" publish
