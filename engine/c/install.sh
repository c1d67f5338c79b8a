#!/usr/bin/env bash
# Builds libringlite and installs it with its header and a file for pkg-config: install.sh [PREFIX]
# The prefix is /usr/local unless given. DESTDIR is put before it, as by make, and LIBDIR is the
# folder for libraries in it, lib unless given. ARCHIVE names a libringlite_c.a that is built.
set -euo pipefail
prefix=$(realpath --canonicalize-missing --no-symlinks "${1:-/usr/local}")
to=$(realpath --canonicalize-missing "${DESTDIR:-}$prefix")
lib=${LIBDIR:-lib}
archive=${ARCHIVE:+$(realpath "$ARCHIVE")}
cd "$(dirname "$0")/../.."

if [[ -z $archive ]]; then
  cargo rustc --release --locked --package ringlite-c --crate-type staticlib
  archive=$(realpath "${CARGO_TARGET_DIR:-target}")/release/libringlite_c.a
fi
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# shellcheck source=engine/c/libraries.sh
source engine/c/libraries.sh

extract_object "$archive" engine/c/include/ringlite.h ringlite "$work/ringlite.o"
install_libraries "$work/ringlite.o" engine/c/include/ringlite.h ringlite "$version" \
  'Replicated SQLite within a program'
install_licences ringlite-c libringlite
