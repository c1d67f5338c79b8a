# shellcheck shell=bash
# Compiles and links for every Linux with glibc 2.28 or newer, whichever glibc this machine has.
# The scripts that source this file need `pip install cargo-zigbuild`, which includes zig.

glibc_min=2.28

# build_packages TARGET PACKAGE...: builds the packages in one run of Cargo, and prints the
# directory that contains the results. It must be called in the root of the repository.
build_packages() {
  local target=$1 packages=("${@:2}")
  # On POWER, corosensei declares a nightly feature, although its inline assembly is stable.
  [[ $target != powerpc* ]] || local -x RUSTC_BOOTSTRAP=corosensei
  cargo zigbuild --release --locked --target "$target.$glibc_min" \
    "${packages[@]/#/--package=}" >&2 || return
  echo "$(realpath "${CARGO_TARGET_DIR:-target}")/$target/release"
}

# write_linker TARGET FILE: writes a replacement for `cc` that links against the same glibc.
write_linker() {
  printf '#!/bin/sh\nexec cargo-zigbuild zig cc -- -target %s "$@"\n' \
    "${1/-unknown/}.$glibc_min" >"$2"
  chmod +x "$2"
}
