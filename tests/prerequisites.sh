# shellcheck shell=bash
# The tools that the tests need. `tests/run` and the scripts that it calls source this file.

# The interpreter of all Python suites.
export PYTHON=${PYTHON:-python$(<"$(dirname "${BASH_SOURCE[0]}")/../.python-version")}

# A program or file, and the Debian package that provides it.
PREREQUISITES=(
  cc:gcc c++:g++ git:git pkg-config:pkg-config /usr/include/sqlite3.h:libsqlite3-dev
  age:age ip:iproute2 strace:strace sqlite3:sqlite3 curl:curl openssl:openssl dnsmasq:dnsmasq-base
  mkfs.ext4:e2fsprogs losetup:mount shellcheck:shellcheck
  /usr/share/zoneinfo/Europe/Berlin:tzdata chromium:chromium ps:procps faketime:faketime
  setpriv:util-linux /usr/include/raft.h:libraft-dev /usr/share/doc/libdqlite0/copyright:libdqlite0
  mkfs.xfs:xfsprogs mkfs.btrfs:btrfs-progs
)

# Installs the missing packages. It does nothing without root or apt, and a failure is no error:
# the checks that need a missing tool are then omitted.
install_packages() {
  local entry missing=()
  for entry in "${PREREQUISITES[@]}"; do
    [[ -e ${entry%:*} ]] || command -v "${entry%:*}" >/dev/null || missing+=("${entry#*:}")
  done
  if ((${#missing[@]} == 0)); then return; fi
  if ((EUID != 0)) || ! command -v apt-get >/dev/null; then
    echo "cannot install without root and apt-get: ${missing[*]}"
    return
  fi
  export DEBIAN_FRONTEND=noninteractive
  apt-get update -qq || true
  apt-get install -y -qq --no-install-recommends "${missing[@]}" || true
}

# A program that Debian lacks, and the conda-forge package that provides it.
CONDA_PREREQUISITES=(minio:minio-server litestream:litestream actionlint:actionlint)

# install_conda_packages DIRECTORY: installs each missing program into DIRECTORY/bin. It does
# nothing without micromamba, and a failure is no error.
install_conda_packages() {
  local entry program
  for entry in "${CONDA_PREREQUISITES[@]}"; do
    program=${entry%:*}
    if command -v "$program" >/dev/null; then continue; fi
    if ! command -v micromamba >/dev/null; then
      echo "cannot install without micromamba: ${entry#*:}"
    elif micromamba create -y -q -p "$1/$program" -c conda-forge "${entry#*:}"; then
      mkdir -p "$1/bin"
      ln -sf "../$program/bin/$program" "$1/bin/"
    fi
  done
}

# require PREREQUISITE COMMAND...: if COMMAND fails, reports the calling function as omitted and
# ends its subshell successfully.
require() {
  if ! "${@:2}" &>/dev/null; then
    echo "omitted: ${FUNCNAME[1]}: needs $1"
    exit 0
  fi
}
