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
put() { install -D --mode="${3:-644}" "$1" "$to/$2"; }

if [[ -z $archive ]]; then
  cargo rustc --release --locked --package ringlite-c --crate-type staticlib
  archive=$(realpath "${CARGO_TARGET_DIR:-target}")/release/libringlite_c.a
fi
version=$(sed --quiet 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
# It counts the changes of the header after which programs have to be built again.
soname=libringlite.so.0
needs=(-lpthread -ldl -lm)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# Both libraries are of one object, in which only the functions of the header are global. So neither
# SQLite nor Rust's runtime in it meets those of the program. Sections are taken out of their
# groups, of which a linker would keep only one of each name.
grep --invert-match '^ *//' engine/c/include/ringlite.h |
  grep --only-matching --perl-regexp '\bringlite_\w+(?=\()' >"$work/functions"
sed 's/^/--require-defined=/' "$work/functions" >"$work/roots"
ld --relocatable --gc-sections --force-group-allocation --strip-debug "@$work/roots" \
  --script=engine/c/sections.ld "$archive" -o "$work/ringlite.o"
# It still asks for what the dropped code has called, which not every C library has.
nm --undefined-only --portability "$work/ringlite.o" | cut -d' ' -f1 >"$work/wanted"
objcopy --keep-global-symbols="$work/functions" --strip-unneeded-symbols="$work/wanted" \
  "$work/ringlite.o"
ar rcsD "$work/libringlite.a" "$work/ringlite.o"
# Some threads outlive the nodes, so that the library is never unloaded.
"${CC:-cc}" -shared "$work/ringlite.o" -o "$work/libringlite.so" "${needs[@]}" \
  "-Wl,-soname,$soname,--no-undefined,-z,nodelete,-z,relro,-z,now,-z,noexecstack"

cat >"$work/ringlite.pc" <<PC
prefix=$prefix
libdir=\${prefix}/$lib
includedir=\${prefix}/include

Name: ringlite
Description: Replicated SQLite within a program
Version: $version
Cflags: -I\${includedir}
Libs: -L\${libdir} -lringlite
Libs.private: ${needs[*]}
PC

engine/packages/notices.sh ringlite-c >"$work/notices"

put engine/c/include/ringlite.h include/ringlite.h
put "$work/libringlite.a" "$lib/libringlite.a"
put "$work/libringlite.so" "$lib/libringlite.so.$version" 755
ln --symbolic --force "libringlite.so.$version" "$to/$lib/$soname"
ln --symbolic --force "$soname" "$to/$lib/libringlite.so"
put "$work/ringlite.pc" "$lib/pkgconfig/ringlite.pc"
put LICENSE-APACHE share/doc/libringlite/LICENSE-APACHE
put "$work/notices" share/doc/libringlite/THIRD-PARTY-NOTICES
put LICENSE-MIT share/doc/libringlite/copyright
