#!/usr/bin/env bash
# Packs a built program for any Linux, to unpack in /usr/local: tar.sh PROGRAM DIRECTORY
# Prints the name of the archive that it has written into the directory. install.sh tells what
# NATIVE is.
set -euo pipefail
program=$(realpath "$1")
out=$(realpath "$2")
cd "$(dirname "$0")"
umask 022

root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
DESTDIR=$root ./install.sh "$program"
version=$("${NATIVE:-$program}" --version | cut -d' ' -f2)
case $(readelf --file-header "$program") in
  *AArch64*) machine=aarch64 target=aarch64-unknown-linux-gnu ;;
  *) machine=$(uname --machine) target= ;;
esac
./notices.sh ringlite "$target" >"$root/usr/local/share/doc/ringlite/THIRD-PARTY-NOTICES"
name=ringlite-$version-linux-$machine
mv "$root/usr/local" "$root/$name"
tar --create --gzip --owner=0 --group=0 --file="$out/$name.tar.gz" --directory="$root" "$name"
echo "$out/$name.tar.gz"
