#!/usr/bin/env bash
# Prints a software bill of materials in CycloneDX's JSON: components.sh VERSION PACKAGE...
# It lists the crates linked into each package, the C libraries that those crates bundle, and the
# Rust standard library. It needs jq.
set -euo pipefail
here=$(dirname "$0")

# Prints lines of NAME|VERSION|LICENCE|PURL_TYPE.
components_of() {
  local crates name version licence source bundled
  crates=$("$here/crates.sh" "$1")
  echo "rust-std|$(rustc --version | cut -d' ' -f2)|MIT OR Apache-2.0|generic"
  while IFS='|' read -r name version licence source; do
    # Old crates write a slash for OR.
    echo "$name|$version|${licence//\// OR }|cargo"
    case $name in
      libsqlite3-sys)
        bundled=$(grep -oP '^#define SQLITE_VERSION +"\K[^"]+' "$source/sqlite3/sqlite3.h")
        echo "sqlite|$bundled|blessing|generic"
        ;;
      glommio)
        bundled=$(grep -oP '^Version: \K.+' "$source/liburing/liburing.spec")
        echo "liburing|$bundled|MIT|generic"
        ;;
      libmimalloc-sys)
        bundled=$(grep -oP '^#define MI_MALLOC_VERSION \K\d+' \
          "$source/mimalloc/include/mimalloc.h")
        echo "mimalloc|$((bundled / 10000)).$((bundled / 100 % 100)).$((bundled % 100))|MIT|generic"
        ;;
    esac
  done <<<"$crates"
}

for package in "${@:2}"; do
  components_of "$package" | sed "s/^/$package|/"
done | jq --raw-input --null-input --arg version "$1" '
  [inputs | split("|") | {
    package: .[0], name: .[1], version: .[2], licence: (.[3] | gsub(" +"; " ")),
    purl: "pkg:\(.[4])/\(.[1])@\(.[2] | @uri)"
  }] | {
    bomFormat: "CycloneDX",
    specVersion: "1.5",
    version: 1,
    metadata: {component: {type: "application", name: "ringlite", version: $version}},
    components: (
      (unique_by(.package) | map({
        type: (if .package == "ringlite" then "application" else "library" end),
        "bom-ref": .package, name: .package, version: $version,
        licenses: [{expression: "MIT OR Apache-2.0"}]
      })) + (unique_by(.purl) | map({
        type: "library", "bom-ref": .purl, name, version, purl, licenses: [{expression: .licence}]
      }))
    ),
    dependencies: group_by(.package) | map({ref: .[0].package, dependsOn: map(.purl)})
  }'
