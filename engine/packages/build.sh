#!/usr/bin/env bash
# Builds the program for every Linux with glibc 2.28 or newer: build.sh [x86_64|aarch64]
# Prints where it is. Needs cargo-zigbuild, whose C compiler and linker know each glibc:
#   pip install cargo-zigbuild
#   rustup target add aarch64-unknown-linux-gnu
set -euo pipefail
target=${1:-$(uname --machine)}-unknown-linux-gnu
cd "$(dirname "$0")/../.."
cargo zigbuild --release --locked --package ringlite --target "$target.2.28" >&2
echo "$(realpath "${CARGO_TARGET_DIR:-target}")/$target/release/ringlite"
