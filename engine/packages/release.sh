#!/usr/bin/env bash
# Builds every artefact of a release for this machine's processor: release.sh DIRECTORY
# The directory must be new or empty. docs/internals/releasing.md lists the tools and the results.
set -euo pipefail
fail() { echo "release.sh: $1" >&2 && exit 1; }
(($# == 1)) || fail "usage: release.sh DIRECTORY"
out=$(realpath --canonicalize-missing "$1")
cd "$(dirname "$0")/../.."
umask 022
scripts=engine/packages
# shellcheck source=engine/packages/toolchain.sh
source $scripts/toolchain.sh
# shellcheck source=engine/packages/pack-tar.sh
source $scripts/pack-tar.sh
# shellcheck source=bench/profile.sh
source bench/profile.sh

for tool in cc cargo-zigbuild cargo-deny dpkg-deb git jq readelf "${PYTHON:-python3}"; do
  command -v "$tool" >/dev/null || fail "$tool is missing: see docs/internals/releasing.md"
done
changes=$(git status --porcelain)
[[ -z $changes ]] || fail "a release is built from a commit; commit or remove these changes:
$changes"
[[ ! -e $out || -z $(ls --almost-all "$out") ]] || fail "$out is not empty: name a new directory"

cargo fetch --locked
cargo deny --locked --workspace check --config $scripts/deny.toml licenses

packages=(ringlite ringlite-c ringlite-libdqlite ringlite-python)
export BUILT_TOGETHER="${packages[*]} ringlite-bench"
target=$(rustc --print host-tuple)
built=$(with_profile build_packages "$target" "${packages[@]}" ringlite-bench)
version=$("$built/ringlite" --version | cut -d' ' -f2)

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$out"
# The install scripts link the shared libraries with it.
export CC=$work/cc
write_linker "$target" "$CC"

# link_library CRATE CRATE_TYPE FILE
# Cargo omits link-time optimisation for a library that also has the crate type "lib", as these do.
# `cargo rustc --crate-type` would include it, but takes one package at a time, each with its own
# features, and so would compile the engine again. This links the compiled crates directly, with
# the settings of [profile.release].
link_library() {
  local dependencies=("$built"{,/../../release}/build/*/*/out)
  rustc - --edition 2024 --crate-name "$1_release" --crate-type "$2" --target "$target" -o "$3" \
    -C "opt-level=${CARGO_PROFILE_RELEASE_OPT_LEVEL:-3}" -C codegen-units=1 -C "linker=$CC" \
    -C "lto=${CARGO_PROFILE_RELEASE_LTO:-thin}" --extern "$1=$built/lib$1.rlib" \
    "${dependencies[@]/#/-Ldependency=}" <<<"extern crate $1;"
}

pack_archive() { $scripts/tar.sh "$built/ringlite" "$out"; }

pack_deb() { $scripts/deb.sh "$built/ringlite" "$out"; }

pack_python() {
  link_library ringlite_python cdylib "$work/module.so"
  NATIVE_MODULE=$work/module.so engine/python/wheel.sh "$out"
}

pack_c() {
  link_library ringlite_c staticlib "$work/c.a"
  ARCHIVE=$work/c.a DESTDIR=$work/c engine/c/install.sh /usr/local
  pack_tar "$work/c/usr/local" "$out" libringlite "$version" "$built/ringlite"
}

pack_libdqlite() {
  link_library ringlite_libdqlite staticlib "$work/dqlite.a"
  ARCHIVE=$work/dqlite.a engine/libdqlite/deb.sh "$out" | tee "$work/package"
  dpkg-deb --extract "$(<"$work/package")" "$work/dqlite"
  pack_tar "$work/dqlite/opt/ringlite-dqlite" "$out" libdqlite-ringlite "$version" "$built/ringlite"
}

pack_components() {
  $scripts/components.sh "$version" "${packages[@]}" >"$out/ringlite-$version.cdx.json"
  echo "$out/ringlite-$version.cdx.json"
}

# Most of these steps use one core, so they run concurrently.
declare -A processes
for artefact in archive deb python c libdqlite components; do
  "pack_$artefact" &
  processes[$artefact]=$!
done
failed=()
for artefact in "${!processes[@]}"; do
  wait "${processes[$artefact]}" || failed+=("$artefact")
done
((${#failed[@]} == 0)) || fail "these steps failed: ${failed[*]}"

(cd "$out" && sha256sum -- *) >"$work/SHA256SUMS"
mv "$work/SHA256SUMS" "$out"
echo "$out/SHA256SUMS"
"$built/ringlite" --version
