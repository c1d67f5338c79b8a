# shellcheck shell=bash

# concurrently FUNCTION NAME...: runs `FUNCTION NAME` for all names at once, and prefixes each one's
# output with its name. The end of a failed one's output is repeated last, where it is easy to find.
concurrently() {
  local function=$1 outputs name failed=()
  local -A jobs
  outputs=$(mktemp --directory)
  for name in "${@:2}"; do
    ("$function" "$name" 2>&1 | tee "$outputs/$name" | sed --unbuffered "s/^/$name: /") &
    jobs[$name]=$!
  done
  for name in "${@:2}"; do
    wait "${jobs[$name]}" || failed+=("$name")
  done
  for name in "${failed[@]}"; do
    echo "$name failed. The end of its output:"
    tail --lines=90 "$outputs/$name"
  done
  rm -r "$outputs"
  ((${#failed[@]} == 0))
}
