#!/usr/bin/env bash
# Lists the third-party crates linked into a package: crates.sh PACKAGE [TARGET]
# Each line is NAME|VERSION|LICENCE|SOURCE_DIRECTORY. TARGET is a Rust target triple, by default
# this machine's. Build dependencies and procedural macros are not linked, and are left out.
#
# Packages that Cargo builds together share the union of their features, and so gain dependencies.
# BUILT_TOGETHER lists the packages of such a build.
set -euo pipefail
export LC_ALL=C
cd "$(dirname "$0")/../.."

read -ra packages <<<"$1 ${BUILT_TOGETHER:-}"
options=("${packages[@]/#/--package=}" ${2:+--target "$2"})
# Only the binary calls the command line and sets the allocator, so no library contains them.
if [[ $1 != ringlite && " ${packages[*]} " == *" ringlite "* ]]; then
  options+=(--prune ringlite-cli --prune mimalloc)
fi
# A blank line ends the tree of a package. Crates of this workspace have a path after the version.
crates=$("${CARGO:-cargo}" tree --quiet --locked "${options[@]}" --edges normal,no-proc-macro \
  --no-dedupe --prefix depth --color never --format '{p}|{l}' |
  sed -n "/^0$1 v/,/^\$/s/^[0-9]*\([^ ]*\) v\([^ ]*\)|/\1|\2|/p" | sort --unique)

while IFS='|' read -r name version licence; do
  sources=("${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"$name-$version")
  if [[ ! -d ${sources[0]} ]]; then
    echo "crates.sh: the source of $name $version is missing: run cargo fetch" >&2
    exit 1
  fi
  echo "$name|$version|$licence|${sources[0]}"
done <<<"$crates"
