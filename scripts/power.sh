#!/usr/bin/env bash
# Nodes of a cluster on this machine lose power under load, one, two or all three at once, with page cache and disk cache; then
# everything that was acknowledged is looked for. With MUTATION=NAME the daemons have that mutation of tests/mutations/:
# it ought to fail then.
# Usage: power.sh CUTS [SEED]
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

needs_root_and_fuse power
scripts/build.sh
program=$programs/holdfast-power
options=(--cuts "$1")
[[ -z ${2:-} ]] || options+=(--seed "$2")
if [[ -n ${MUTATION:-} ]]; then
    grep --quiet "bug(\"$MUTATION\")" tests/mutations/*.patch ||
        { echo "power: no patch in tests/mutations/ has $MUTATION" >&2; exit 1; }
    cat tests/mutations/*.patch | scripts/patched-build.sh --bins
    HOLDFAST_BUG=$MUTATION "$program" "${options[@]}" --binaries "$patched_programs"
    exit
fi
echo
exec "$program" "${options[@]}"
