#!/usr/bin/env bash
# Prints one fact about the platform of an ELF file: elf.sh FACT FILE
#   machine   the processor, as `uname --machine` and Python wheels name it
#   debian    the Debian architecture
#   target    the Rust target triple
#   strip     the name of a `strip` that can process the file on this machine
#   glibc     the oldest version of glibc that the file runs on
set -euo pipefail
export LC_ALL=C

case $(readelf --file-header "$2") in
  *Machine:*X86-64*) machine=x86_64 debian=amd64 rust=x86_64 ;;
  *'little endian'*Machine:*AArch64*) machine=aarch64 debian=arm64 rust=aarch64 ;;
  *'little endian'*Machine:*PowerPC64*) machine=ppc64le debian=ppc64el rust=powerpc64le ;;
  *) echo "elf.sh: $2 is not built for x86-64, aarch64 or ppc64le" >&2 && exit 1 ;;
esac

case $1 in
  machine) echo "$machine" ;;
  debian) echo "$debian" ;;
  target) echo "$rust-unknown-linux-gnu" ;;
  strip) [[ $machine == "$(uname --machine)" ]] && echo strip || echo "$rust-linux-gnu-strip" ;;
  glibc)
    readelf --version-info "$2" | grep --only-matching 'GLIBC_[0-9][0-9.]*' | cut -d_ -f2 |
      sort --version-sort | tail -1
    ;;
  *) echo "usage: elf.sh machine|debian|target|strip|glibc FILE" >&2 && exit 2 ;;
esac
