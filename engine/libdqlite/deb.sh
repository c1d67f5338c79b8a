#!/usr/bin/env bash
# Makes a package for Debian and Ubuntu from the files that install.sh installs: deb.sh DIRECTORY
# Prints the path of the package. It leaves the system's libdqlite in use.
set -euo pipefail
out=$(realpath "$1")
here=$(dirname "$(realpath "$0")")
umask 022

root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
chmod 755 "$root"
DESTDIR=$root "$here/install.sh" >&2
version=$(cargo pkgid --manifest-path "$here/Cargo.toml" | sed 's/.*[@#]//')
library=$root/opt/ringlite-dqlite/lib/libdqlite.so
# shellcheck source=engine/packages/build-deb.sh
source "$here/../packages/build-deb.sh"
build_deb "$root" "$out" ringlite-dqlite "$version" "$library" <<END
Description: Ringlite as a replacement for libdqlite and libcowsql
 Programs that embed dqlite or cowsql use these libraries only after
 /opt/ringlite-dqlite/lib has been added to their search path.
END
