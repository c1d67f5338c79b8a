#!/usr/bin/env bash
# Installs the toolchains that are newer than Debian's into PREFIX/bin: toolchains.sh PREFIX
set -euo pipefail
micromamba create -y -q -p "$1" -c conda-forge "python=$(<.python-version)" go-nocgo=1.27 \
  nodejs=26 gxx_impl_linux-64=16
# The tests link to Debian's libraries.
for compiler in cc c++ gcc g++; do
  printf '#!/bin/sh\nexec %s --sysroot=/ "$@"\n' "$1/bin/x86_64-conda-linux-gnu-$compiler" |
    install /dev/stdin "$1/bin/$compiler"
done
