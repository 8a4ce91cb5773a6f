#!/usr/bin/env bash
# Runs the property tests with twenty times their cases, from a new seed or the given one.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

first=${1:-$((RANDOM << 15 | RANDOM))}
echo "seed $first; to repeat this run: make properties SEED=$first"

# The functions in `proptest!` blocks. Each runs with several seeds, so that one failure is quick to repeat.
mapfile -t names < <(git grep -l 'proptest! {' -- '*.rs' |
    xargs sed -n '/^proptest! {/,/^}/p; /^    proptest! {/,/^    }/p' | grep -oP '^ *fn \K\w+')
((${#names[@]})) || { echo "no property tests were found: this needs a git checkout" >&2; exit 1; }
status=0
for ((seed = first; seed < first + 20; seed++)); do
    echo "PROPTEST_RNG_SEED=$seed"
    PROPTEST_RNG_SEED=$seed cargo test --workspace --locked --quiet --no-fail-fast --lib --tests -- --include-ignored "${names[@]}" |
        grep -vE '^(running |test result: ok. 0 passed|$)' || status=1
done
CAMPANILE_TEST_SEED=$first "$(scripts/venv.sh)/bin/pytest" -m property || status=1
exit "$status"
