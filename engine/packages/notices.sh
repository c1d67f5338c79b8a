#!/usr/bin/env bash
# Prints the licence notices of the crates linked into a package: notices.sh PACKAGE [TARGET]
# PACKAGE is a crate such as ringlite or ringlite-c. crates.sh selects the crates.
set -euo pipefail
export LC_ALL=C
crates=$("$(dirname "$0")/crates.sh" "$@")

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
while IFS='|' read -r name version licence source; do
  printf '\n==== %s %s ====\nLicence: %s\n' "$name" "$version" "$licence"
  echo "Source: https://crates.io/crates/$name/$version"
  files=$(licence_files "$source")
  if [[ -z $files ]]; then
    echo "The crate has no licence file. The standard text applies, with the copyright of its"
    sed -n '/^authors = /{:more;/]/!{N;bmore};p}' "$source/Cargo.toml"
    continue
  fi
  while read -r file; do
    text=$(<"$source/$file")
    if [[ -n ${first_seen[:$text]:-} ]]; then
      echo "$file: identical to ${first_seen[:$text]}"
    else
      first_seen[:$text]="$file of $name $version"
      printf '\n---- %s ----\n%s\n' "$file" "$text"
    fi
  done <<<"$files"
done <<<"$crates"
