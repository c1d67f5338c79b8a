#!/usr/bin/env bash
# Builds the wheel for Python 3.14 and newer: wheel.sh DIRECTORY
# Prints the path of the wheel. PYTHON names an interpreter that has pip, by default python3. If
# NATIVE_MODULE names a built libringlite_python.so, nothing is compiled.
set -euo pipefail
out=$(realpath "$1")
export NATIVE_MODULE=${NATIVE_MODULE:+$(realpath "$NATIVE_MODULE")}
export PYTHONDONTWRITEBYTECODE=1
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

"${PYTHON:-python3}" -m pip wheel --quiet --disable-pip-version-check --no-deps \
  --wheel-dir "$work" "$(realpath "$(dirname "$0")")" >&2
wheel=$(basename "$work"/*.whl)
install -D --mode=644 "$work/$wheel" "$out/$wheel"
echo "$out/$wheel"
