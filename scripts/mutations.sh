#!/usr/bin/env bash
# Deliberate bugs: is the simulation strong enough to find each? tests/mutations.patch puts all of them into a copy of the tree as it is
# committed, each behind a switch, so that one build does. Each runs until it breaks a promise, for SEEDS seeds at most.
# Ends with a table; fails if one wasn't found.
# Usage: mutations.sh [NAME ...]
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

seeds=${SEEDS:-3000}
# A folder of its own, or what is built from the copy would be taken for what the tree here gives; begun with what is there, so that
# RocksDB isn't compiled again.
[[ -d $CARGO_TARGET_DIR-mutants ]] || cp --archive "$CARGO_TARGET_DIR" "$CARGO_TARGET_DIR-mutants"
export CARGO_TARGET_DIR=$CARGO_TARGET_DIR-mutants
patch=$PWD/tests/mutations.patch
names=("$@")
((${#names[@]})) || names=($(sed -n 's/^+.*bug("\([a-z_]*\)").*/\1/p' "$patch" | sort --unique))
for name in "${names[@]}"; do
    grep --quiet "bug(\"$name\")" "$patch" || { echo "mutations: there is no $name in tests/mutations.patch" >&2; exit 1; }
done
copy=$(mktemp --directory)
trap 'git worktree remove --force "$copy/tree" 2>/dev/null || true; rm -rf "$copy"' EXIT
git worktree add --quiet --detach "$copy/tree" HEAD
git -C "$copy/tree" apply "$patch"
echo "mutations: building the simulation with all mutations"
# The simulation alone: nothing that needs the binaries.
(cd "$copy/tree" && cargo build --quiet --release --locked --package holdfast-tests --no-default-features --bin holdfast-sim)

rows=()
missed=0
for name in "${names[@]}"; do
    said=$(HOLDFAST_BUG=$name "$CARGO_TARGET_DIR/release/holdfast-sim" --mutant-friendly --seeds "$seeds" | tail -n 1) || true
    if [[ $said != "found: seed"* ]]; then
        missed=$((missed + 1))
        said="NOT FOUND in $seeds seeds: $said"
    # A seed that breaks a promise without the bug as well shows something else.
    elif seed=${said#found: seed }; ! "$CARGO_TARGET_DIR/release/holdfast-sim" --mutant-friendly --seed "${seed%%,*}" >/dev/null; then
        missed=$((missed + 1))
        said="NOT FOUND: without it the seed fails, too: $said"
    fi
    echo "$name: $said" | cut -c1-250
    rows+=("$(printf '%-28s %s' "$name" "$said")")
done
echo
printf '%s\n' "${rows[@]}" | cut -c1-200
echo "$((${#names[@]} - missed)) of ${#names[@]} mutations were found, each within $seeds seeds"
((missed == 0))
