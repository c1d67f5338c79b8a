# shellcheck shell=bash
# Compiles and links for an old glibc, whichever glibc this machine has.
# The scripts that source this file need `pip install cargo-zigbuild`, which includes zig.

# oldest_glibc TARGET: prints the oldest version of glibc on which the results run.
oldest_glibc() {
  # On POWER, zig's unwinder calls the functions for IEEE `long double`, which glibc 2.32 added.
  if [[ $1 == powerpc* ]]; then echo 2.32; else echo 2.28; fi
}

# build_packages TARGET PACKAGE...: builds the packages in one run of Cargo, and prints the
# directory that contains the results. It must be called in the root of the repository.
build_packages() {
  local target=$1 packages=("${@:2}")
  # On POWER, corosensei declares a nightly feature, although its inline assembly is stable.
  [[ $target != powerpc* ]] || local -x RUSTC_BOOTSTRAP=corosensei
  cargo zigbuild --release --locked --target "$target.$(oldest_glibc "$target")" \
    "${packages[@]/#/--package=}" >&2 || return
  echo "$(realpath "${CARGO_TARGET_DIR:-target}")/$target/release"
}

# write_linker TARGET FILE: writes a replacement for `cc` that links against the same glibc.
write_linker() {
  printf '#!/bin/sh\nexec cargo-zigbuild zig cc -- -target %s "$@"\n' \
    "${1/-unknown/}.$(oldest_glibc "$1")" >"$2"
  chmod +x "$2"
}
