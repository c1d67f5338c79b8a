#!/usr/bin/env bash
# Prints the licence notices of the crates linked into a package: notices.sh PACKAGE [TARGET]
# PACKAGE is a crate such as ringlite or ringlite-c. TARGET is a Rust target triple, by default
# this machine's. Build dependencies and procedural macros are not linked, and are left out.
set -euo pipefail
export LC_ALL=C
cd "$(dirname "$0")/../.."

# Lines of "NAME vVERSION|LICENCE". Crates of this workspace have a path after the version.
crates=$("${CARGO:-cargo}" tree --quiet --locked --package "$1" ${2:+--target "$2"} \
  --edges normal,no-proc-macro --prefix none --color never --format '{p}|{l}' |
  sed -n -e 's/ (\*)$//' -e '/^[^ ]* v[^ ]*|/p' | sort --unique)

# Includes those of bundled C code. liburing is used under its MIT licence, not the LGPL.
licence_files() {
  find "$1" -type f \( -iname 'licen[cs]e*' -o -iname 'copying*' -o -iname 'copyright*' \
    -o -iname 'notice*' -o -iname unlicense \) -not -name '*.rs' -not -path '*/liburing/COPYING*' \
    -not -path '*/liburing/debian/*' -printf '%P\n' | sort
}

cat <<'HEADER'
Third-party software in Ringlite

SQLite is in the public domain: https://sqlite.org/copyright.html
The Rust standard library is copyright The Rust Project Contributors, and is used under the
Apache License 2.0, whose text is included below.
HEADER

declare -A first_seen
while IFS='|' read -r crate licence; do
  name=${crate% v*} version=${crate##* v}
  sources=("${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"$name-$version")
  source=${sources[0]}
  if [[ ! -d $source ]]; then
    echo "notices.sh: the source of $name $version is missing: run cargo fetch" >&2
    exit 1
  fi
  printf '\n==== %s %s ====\nLicence: %s\n' "$name" "$version" "$licence"
  echo "Source: https://crates.io/crates/$name/$version"
  files=$(licence_files "$source")
  if [[ -z $files ]]; then
    echo "The crate has no licence file. The standard text applies, with the copyright of its"
    sed -n '/^authors = /{:more;/]/!{N;bmore};p}' "$source/Cargo.toml"
    continue
  fi
  while read -r file; do
    digest=$(sha256sum <"$source/$file")
    if [[ -n ${first_seen[$digest]:-} ]]; then
      echo "$file: identical to ${first_seen[$digest]}"
    else
      first_seen[$digest]="$file of $name $version"
      printf '\n---- %s ----\n' "$file"
      cat "$source/$file"
      echo
    fi
  done <<<"$files"
done <<<"$crates"
