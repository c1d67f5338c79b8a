#!/usr/bin/env bash
# Makes a package for Debian and Ubuntu from a built binary: deb.sh BINARY DIRECTORY
# Prints the path of the package. DEBFULLNAME and DEBEMAIL name its maintainer, by default the
# current user. For a cross-compiled binary, set NATIVE as install.sh describes.
set -euo pipefail
program=$(realpath "$1")
out=$(realpath "$2")
export NATIVE=${NATIVE:+$(realpath "$NATIVE")}
cd "$(dirname "$0")"
umask 022

root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
chmod 755 "$root"
DESTDIR=$root ./install.sh "$program" /usr
# Nearly every user edits this file, so any change to it, even to a comment, makes dpkg stop their
# upgrade with a question.
install -D --mode=600 files/ringlite.default "$root/etc/default/ringlite"
install -D --target-directory="$root/DEBIAN" files/debian/{postinst,prerm,postrm}
echo /etc/default/ringlite >"$root/DEBIAN/conffiles"

version=$("${NATIVE:-$program}" --version | cut -d' ' -f2)
target=$(./elf.sh target "$program")
./notices.sh ringlite "$target" >"$root/usr/share/doc/ringlite/THIRD-PARTY-NOTICES"
# shellcheck source=engine/packages/build-deb.sh
source ./build-deb.sh
build_deb "$root" "$out" ringlite "$version" "$program" <<CONTROL
Recommends: tzdata
Description: replicated SQLite database server
 Ringlite replicates SQLite databases across several nodes with Raft. A commit is
 acknowledged once a majority of the nodes has it on disk. It accepts clients of
 dqlite, rqlite and libSQL.
CONTROL
