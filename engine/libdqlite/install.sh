#!/usr/bin/env bash
# Builds libdqlite and libcowsql, and installs them with their headers and pkg-config files:
#   install.sh [PREFIX]
# The default prefix, /opt/ringlite-dqlite, is in no search path, so nothing replaces the system's
# library. DESTDIR is prepended to it, as in make. If ARCHIVE names a built
# libringlite_libdqlite.a, nothing is compiled.
set -euo pipefail
prefix=$(realpath --canonicalize-missing --no-symlinks "${1:-/opt/ringlite-dqlite}")
to=$(realpath --canonicalize-missing "${DESTDIR:-}$prefix")
lib=lib
archive=${ARCHIVE:+$(realpath "$ARCHIVE")}
cd "$(dirname "$0")/../.."

if [[ -z $archive ]]; then
  cargo rustc --release --locked --package ringlite-libdqlite --crate-type staticlib
  archive=$(realpath "${CARGO_TARGET_DIR:-target}")/release/libringlite_libdqlite.a
fi
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# shellcheck source=engine/c/libraries.sh
source engine/c/libraries.sh

header=engine/libdqlite/include/dqlite.h
interface=1.18.6
extract_object "$archive" "$header" dqlite "$work/dqlite.o"
install_libraries "$work/dqlite.o" "$header" dqlite "$interface" "Ringlite in place of dqlite"

# cowsql is a fork of dqlite that has renamed the same functions.
sed 's/^dqlite\(.*\)/& cowsql\1/' "$work/functions" >"$work/renamed"
objcopy --redefine-syms="$work/renamed" "$work/dqlite.o" "$work/cowsql.o"
sed 's/dqlite/cowsql/g; s/DQLITE/COWSQL/g' "$header" >"$work/cowsql.h"
install_libraries "$work/cowsql.o" "$work/cowsql.h" cowsql "$interface" \
  "Ringlite in place of cowsql"

install_licences ringlite-libdqlite ringlite-dqlite
