# shellcheck shell=bash
# Profile-guided optimisation. It needs `rustup component add llvm-tools`.

# with_profile COMMAND...: runs a build with counters, trains it on a mix of loads, and runs it
# again with that profile. The command must build ringlite-bench with --release, and with this
# machine as --target. Any difference between the two builds could rename the functions, and LLVM
# would then ignore the profile silently.
with_profile() (
  set -euo pipefail
  host=$(rustc --print host-tuple)
  profdata=$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata
  [[ -x $profdata ]] || { echo "run: rustup component add llvm-tools" >&2 && exit 1; }
  work=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}/instrumented")

  # The benchmark kills its nodes, so their counters are mapped to a file (%c), which rules out
  # profiles of values.
  flags="-Cllvm-args=-runtime-counter-relocation -Cllvm-args=-disable-vp"
  RUSTFLAGS="$flags -Cprofile-generate" CARGO_TARGET_DIR=$work "$@" >/dev/null

  train() {
    LLVM_PROFILE_FILE=$work/counts/%m%c.profraw RINGLITE_ELECTION_TIMEOUT=3s \
      "$work/$host/release/ringlite-bench" --dir "$work" --seconds 0.4 --tables 20 \
      --systems "$1" --workloads "$2" --clients 1,64 >/dev/null
  }
  rm -rf "$work/counts"
  common=indexed,append,append-returning,read,read-rows,new-order
  train ringlite-tcp,ringlite-http,ringlite-embedded $common,mix,bulk,append-follower,read-follower
  train ringlite-hrana,ringlite-follower,ringlite-single,sqlite $common
  train ringlite-tls,ringlite-capture,ringlite-backup indexed,read
  "$profdata" merge --output "$work/ringlite.profdata" "$work/counts"

  RUSTFLAGS="$flags -Cprofile-use=$work/ringlite.profdata" "$@"
)
