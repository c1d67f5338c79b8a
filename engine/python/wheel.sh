#!/usr/bin/env bash
# Builds the wheel for Python 3.10 and newer: wheel.sh DIRECTORY
# Prints the name of the wheel that it has written into the directory. PYTHON names an interpreter
# that has pip, python3 unless given. RINGLITE_MODULE names a libringlite_python.so that is built
# already.
set -euo pipefail
out=$(realpath "$1")
export RINGLITE_MODULE=${RINGLITE_MODULE:+$(realpath "$RINGLITE_MODULE")}
export PYTHONDONTWRITEBYTECODE=1
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

"${PYTHON:-python3}" -m pip wheel --quiet --disable-pip-version-check --no-deps \
  --wheel-dir "$work" "$(realpath "$(dirname "$0")")" >&2
wheel=$(basename "$work"/*.whl)
install -D --mode=644 "$work/$wheel" "$out/$wheel"
echo "$out/$wheel"
