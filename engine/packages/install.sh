#!/usr/bin/env bash
# Installs a built binary with its man pages, completions and service: install.sh BINARY [PREFIX]
# The default prefix is /usr/local. DESTDIR is prepended to it, as in make. For a cross-compiled
# binary, NATIVE names one that runs on this machine, which generates the man pages.
set -euo pipefail
program=$(realpath "$1")
native=$(realpath "${NATIVE:-$program}")
prefix=${2:-/usr/local}
to=${DESTDIR:-}$prefix
cd "$(dirname "$0")/files"
put() { install -D --mode="${3:-644}" "$1" "$to/$2"; }

put "$program" bin/ringlite 755
strip=$(../elf.sh strip "$program")
# A cross-compiled binary keeps its debug information unless binutils for it are installed.
if command -v "$strip" >/dev/null; then "$strip" --strip-debug "$to/bin/ringlite"; fi
put ringlite.service lib/systemd/system/ringlite.service
sed --in-place "s#/usr/bin/#$prefix/bin/#" "$to/lib/systemd/system/ringlite.service"
put ringlite.sysusers lib/sysusers.d/ringlite.conf
put ringlite.udev lib/udev/rules.d/60-ringlite.rules
put ../../../docs/docker-seccomp.json share/ringlite/docker-seccomp.json
put ../../../LICENSE-APACHE share/doc/ringlite/LICENSE-APACHE
put ../../../LICENSE-MIT share/doc/ringlite/copyright

"$native" manual "$to/share/man/man1"
gzip --best --no-name --force "$to"/share/man/man1/ringlite*.1
completions() {
  mkdir -p "$to/$(dirname "$2")"
  "$native" completions "$1" >"$to/$2"
}
completions bash share/bash-completion/completions/ringlite
completions fish share/fish/vendor_completions.d/ringlite.fish
completions zsh share/zsh/vendor-completions/_ringlite
