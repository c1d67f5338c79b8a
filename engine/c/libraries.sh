# shellcheck shell=bash disable=SC2154
# Makes C libraries from a Rust archive. The install scripts source this file in the root of the
# repository, after they have set: prefix, to (the prefix below DESTDIR), lib and work.

version=$(sed --quiet 's/^version = "\(.*\)"$/\1/p' Cargo.toml)

put() { install -D --mode="${3:-644}" "$1" "$to/$2"; }

# extract_object ARCHIVE HEADER NAME OBJECT: writes one object in which only the header's functions
# NAME_* are global, so that its SQLite and Rust runtime cannot conflict with the application's.
extract_object() {
  grep --invert-match '^ */\?[/*]' "$2" |
    grep --only-matching --perl-regexp "\\b$3_\\w+(?=\\()" >"$work/functions"
  sed 's/^/--require-defined=/' "$work/functions" >"$work/roots"
  # Sections are taken out of their groups, of which a linker would keep only one of each name.
  ld --relocatable --gc-sections --force-group-allocation --strip-debug "@$work/roots" \
    --script=engine/c/sections.ld "$1" -o "$4"
  # The object still lists the symbols that only dropped code used. Some are missing in old glibcs.
  nm --undefined-only --portability "$4" | cut -d' ' -f1 >"$work/wanted"
  objcopy --keep-global-symbols="$work/functions" --strip-unneeded-symbols="$work/wanted" "$4"
}

# install_libraries OBJECT HEADER NAME INTERFACE_VERSION DESCRIPTION: installs the shared and the
# static library, the header, and the pkg-config file.
install_libraries() {
  # Raise the SONAME's number with each change of the header that breaks the ABI.
  local name=lib$3 soname=lib$3.so.0 needs=(-lpthread -ldl -lm)
  ar rcsD "$work/$name.a" "$1"
  # Some threads outlive the nodes, so the library is never unloaded.
  "${CC:-cc}" -shared "$1" -o "$work/$name.so" "${needs[@]}" -lgcc_s \
    "-Wl,-soname,$soname,--no-undefined,-z,nodelete,-z,relro,-z,now,-z,noexecstack"
  cat >"$work/$3.pc" <<PC
prefix=$prefix
libdir=\${prefix}/$lib
includedir=\${prefix}/include

Name: $3
Description: $5
Version: $4
Cflags: -I\${includedir}
Libs: -L\${libdir} -l$3
Libs.private: ${needs[*]}
PC
  put "$2" "include/$3.h"
  put "$work/$name.a" "$lib/$name.a"
  put "$work/$name.so" "$lib/$name.so.$version" 755
  ln --symbolic --force "$name.so.$version" "$to/$lib/$soname"
  ln --symbolic --force "$soname" "$to/$lib/$name.so"
  put "$work/$3.pc" "$lib/pkgconfig/$3.pc"
}

# install_licences CRATE DIRECTORY_NAME
install_licences() {
  engine/packages/notices.sh "$1" >"$work/notices"
  put LICENSE-APACHE "share/doc/$2/LICENSE-APACHE"
  put "$work/notices" "share/doc/$2/THIRD-PARTY-NOTICES"
  put LICENSE-MIT "share/doc/$2/copyright"
}
