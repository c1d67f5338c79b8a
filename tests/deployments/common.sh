# shellcheck shell=bash
# Shared by the tests of deployments. They need root, debootstrap and a Debian mirror. The Debian
# systems that they install are kept in target/deployments; delete it to get new ones.

repository=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../..")
cache=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-$repository/target}")/deployments
export PATH=$PATH:/usr/sbin:/sbin DEBIAN_FRONTEND=noninteractive LC_ALL=C.UTF-8

fail() { echo "FAILED: $*" >&2 && exit 1; }
step() { echo "-- $*"; }
((EUID == 0)) || fail "this test needs root"

# expect TEXT COMMAND...: the command must succeed, and its output must contain the text.
expect() {
  local output
  output=$("${@:2}" 2>&1) || fail "${*:2}: $output"
  [[ $output == *"$1"* ]] || fail "${*:2}: expected \"$1\" in: $output"
}

# expect_failure TEXT COMMAND...: the command must fail, and its output must contain the text.
expect_failure() {
  local output
  ! output=$("${@:2}" 2>&1) || fail "${*:2}: succeeded: $output"
  [[ $output == *"$1"* ]] || fail "${*:2}: expected \"$1\" in: $output"
}

# eventually TEXT COMMAND...: like expect, but retries for up to three minutes.
eventually() {
  local deadline=$((SECONDS + 180))
  until (expect "$@") 2>/dev/null; do
    ((SECONDS < deadline)) || { expect "$@" && return; }
    sleep 0.5
  done
}

uses_io_uring() { [[ -n $(find "/proc/$1/fd" -lname '*io_uring*') ]]; }

# debian_root NAME [PACKAGE...]: installs a minimal Debian with these packages in $cache/NAME.
debian_root() {
  local root=$cache/$1
  [[ ! -d $root ]] || return 0
  mkdir -p "$cache" && rm -rf "$root.new"
  if [[ $1 == base ]]; then
    debootstrap --variant=minbase --include=ca-certificates bookworm "$root.new"
  else
    debian_root base
    cp --archive "$cache/base" "$root.new"
    chroot "$root.new" apt-get -qq update
    chroot "$root.new" apt-get -qq -o Dpkg::Options::=--force-unsafe-io \
      install --no-install-recommends "${@:2}"
  fi
  chroot "$root.new" apt-get clean
  mv "$root.new" "$root"
}

# isolate ARGUMENT...: runs the calling script again in new namespaces, so that it reaches no
# network and leaves no mount or process behind. There it returns, with a scratch directory $work.
isolate() {
  if [[ -n ${DEPLOYMENT_WORK:-} ]]; then
    work=$DEPLOYMENT_WORK
    mount -t tmpfs run /run
    ip link set lo up
    return
  fi
  work=$(mktemp -d "$cache/work.XXXXXX")
  # systemd creates control groups. They go below this one, which is removed afterwards.
  group=$(findmnt --first-only --noheadings --output TARGET --types cgroup2)
  group+=$(sed -n 's/^0:://p' /proc/self/cgroup)/ringlite-${work##*.}
  mkdir "$group"
  trap 'rm -rf "$work"; find "$group" -depth -type d -delete' EXIT
  (
    echo "$BASHPID" >"$group/cgroup.procs"
    DEPLOYMENT_WORK=$work exec unshare --net --mount --cgroup --pid --mount-proc --kill-child \
      "$0" "$@" </dev/null
  )
  echo "passed: $0"
  exit
}

# scratch_root NAME: mounts a writable copy of a Debian system on $work/root.
scratch_root() {
  mkdir "$work"/{root,upper,overlay}
  mount -t overlay root "$work/root" \
    -o "lowerdir=$cache/$1,upperdir=$work/upper,workdir=$work/overlay"
}
