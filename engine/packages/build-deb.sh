# shellcheck shell=bash
# Sourced by the scripts that make Debian packages.

# build_deb ROOT DIRECTORY NAME VERSION ARCHITECTURE BINARY
# Packs the files under ROOT, and prints the path of the package. Standard input has the remaining
# fields of the control file. The package depends on the C library that BINARY needs.
build_deb() {
  local root=$1 package=$2/$3_$4_$5.deb glibc
  glibc=$(readelf --version-info "$6" |
    grep --only-matching 'GLIBC_[0-9.]*' | cut -d_ -f2 | sort --version-sort | tail -1)
  mkdir -p "$root/DEBIAN"
  cat /dev/fd/3 - >"$root/DEBIAN/control" 3<<CONTROL
Package: $3
Version: $4
Architecture: $5
Maintainer: ${DEBFULLNAME:-$(id -un)} <${DEBEMAIL:-$(id -un)@$(uname -n)}>
Installed-Size: $(du --summarize --apparent-size "$root" | cut -f1)
Depends: libc6 (>= $glibc), libgcc-s1, ca-certificates
Section: database
Priority: optional
CONTROL
  dpkg-deb --root-owner-group --build "$root" "$package" >/dev/null
  echo "$package"
}
