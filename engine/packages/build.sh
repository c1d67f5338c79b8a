#!/usr/bin/env bash
# Builds the binary and prints its path: build.sh [x86_64|aarch64|ppc64le]
# The binary runs on every Linux with glibc 2.28 or newer; on POWER it needs 2.32.
# This needs cargo-zigbuild, and for another processor that processor's Rust target:
#   pip install cargo-zigbuild
#   rustup target add aarch64-unknown-linux-gnu      # or powerpc64le-unknown-linux-gnu
set -euo pipefail
machine=${1:-$(uname --machine)}
cd "$(dirname "$0")/../.."
# shellcheck source=engine/packages/toolchain.sh
source engine/packages/toolchain.sh
built=$(build_packages "${machine/ppc/powerpc}-unknown-linux-gnu" ringlite)
echo "$built/ringlite"
