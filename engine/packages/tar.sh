#!/usr/bin/env bash
# Makes an archive to unpack in /usr/local from a built binary: tar.sh BINARY DIRECTORY
# Prints the path of the archive. For a cross-compiled binary, set NATIVE as install.sh describes.
set -euo pipefail
program=$(realpath "$1")
out=$(realpath "$2")
export NATIVE=${NATIVE:+$(realpath "$NATIVE")}
cd "$(dirname "$0")"
umask 022

root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
DESTDIR=$root ./install.sh "$program"
version=$("${NATIVE:-$program}" --version | cut -d' ' -f2)
target=$(./elf.sh target "$program")
./notices.sh ringlite "$target" >"$root/usr/local/share/doc/ringlite/THIRD-PARTY-NOTICES"
# shellcheck source=engine/packages/pack-tar.sh
source ./pack-tar.sh
pack_tar "$root/usr/local" "$out" ringlite "$version" "$program"
