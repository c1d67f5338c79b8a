#!/usr/bin/env bash
# Records a profile for profile-guided optimisation, and prints its path: profile.sh [PACKAGE...]
#
# It builds the benchmark and these packages with counters, and runs a mix of loads. The profile
# fits a release build of exactly the same packages with `--target`, because the names of functions
# depend on that and on Cargo's features. It needs `rustup component add llvm-tools`.
set -euo pipefail
cd "$(dirname "$0")/.."
host=$(rustc --print host-tuple)
profdata=$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata
[[ -x $profdata ]] || { echo "profile.sh: run: rustup component add llvm-tools" >&2 && exit 1; }
CARGO_TARGET_DIR=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}/instrumented")
export CARGO_TARGET_DIR
counts=$CARGO_TARGET_DIR/counts

# The benchmark kills its nodes, so their counters are mapped to a file (%c), which rules out
# profiles of values.
RUSTFLAGS="-Cprofile-generate -Cllvm-args=-runtime-counter-relocation -Cllvm-args=-disable-vp" \
  cargo build --release --locked --target "$host" --package=ringlite-bench "${@/#/--package=}"
rm -rf "$counts"
export LLVM_PROFILE_FILE=$counts/%m%c.profraw RINGLITE_ELECTION_TIMEOUT=3s

train() {
  "$CARGO_TARGET_DIR/$host/release/ringlite-bench" --dir "$CARGO_TARGET_DIR" --seconds 0.4 \
    --tables 20 --systems "$1" --workloads "$2" --connections 1,64 >/dev/null
}
common=indexed,insert-100,insert-returning,read,read-100-rows,new-order
train ringlite,ringlite-http $common,mix-50-50,bulk-250,insert-follower,read-follower,read-local
train ringlite-hrana,ringlite-shared,ringlite-follower $common
train ringlite-tls,ringlite-capture,ringlite-backup indexed,read

"$profdata" merge --output "$CARGO_TARGET_DIR/ringlite.profdata" "$counts"
echo "$CARGO_TARGET_DIR/ringlite.profdata"
