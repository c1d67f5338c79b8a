#!/usr/bin/env bash
# Makes a package for Debian and Ubuntu of a built program: deb.sh PROGRAM DIRECTORY
# Prints the name of the package that it has written into the directory. Its maintainer is whoever
# builds it, or whom DEBFULLNAME and DEBEMAIL name. install.sh tells what NATIVE is.
set -euo pipefail
program=$(realpath "$1")
out=$(realpath "$2")
cd "$(dirname "$0")"
umask 022

root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
chmod 755 "$root"
DESTDIR=$root ./install.sh "$program" /usr
install -D --mode=644 files/ringlite.default "$root/etc/default/ringlite"
install -D --target-directory="$root/DEBIAN" files/debian/{postinst,prerm}
echo /etc/default/ringlite >"$root/DEBIAN/conffiles"

version=$("${NATIVE:-$program}" --version | cut -d' ' -f2)
case $(readelf --file-header "$program") in
  *AArch64*) architecture=arm64 target=aarch64-unknown-linux-gnu ;;
  *) architecture=$(dpkg --print-architecture) target= ;;
esac
./notices.sh ringlite "$target" >"$root/usr/share/doc/ringlite/THIRD-PARTY-NOTICES"
# shellcheck source=engine/packages/build-deb.sh
source ./build-deb.sh
build_deb "$root" "$out" ringlite "$version" "$architecture" "$program" <<CONTROL
Recommends: tzdata
Description: replicated SQLite
 Several nodes keep SQLite databases alike. A commit that is acknowledged is on the
 disks of a majority of them. Clients of dqlite and rqlite connect unchanged.
CONTROL
