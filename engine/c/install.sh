#!/usr/bin/env bash
# Builds libringlite and installs it with its header and pkg-config file: install.sh [PREFIX]
# The default prefix is /usr/local. DESTDIR is prepended to it, as in make. LIBDIR is the library
# directory below it, by default lib. If ARCHIVE names a built libringlite_c.a, nothing is compiled.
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
  'Embedded replicated SQLite'
install_licences ringlite-c libringlite
