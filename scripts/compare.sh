#!/usr/bin/env bash
# Takes Holdfast, and DRBD with Pacemaker, through the same faults in three user-mode Linux guests.
# Usage: compare.sh [--quick | --short-speed] [OPTION...]; `holdfast-compare run --help` lists the options.
# A whole run saves each row in the target directory, and resumes from there. A quick run causes one fault and saves nothing, and
# its timers are long enough for the quick build. --short-speed is the same with one short round of speed in place of the fault.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

needs_root_and_fuse compare
[[ -e /dev/net/tun ]] || { echo "compare: /dev/net/tun does not exist; run 'modprobe tun'" >&2; exit 1; }
scratch=$(mktemp --directory)
maps=$(sysctl --values vm.max_map_count)
trap 'sysctl --quiet --write vm.max_map_count="$maps"; rm -rf "$scratch"' EXIT
# Debian 13's kernel panics when a process is killed while it forks. The quick run has no fault that kills one.
suite=sid
if [[ ${1:-} == --quick ]]; then
    shift
    suite=trixie
    options=(--results "$scratch/rows" --only power-failure --slowdown 6)
elif [[ ${1:-} == --short-speed ]]; then
    shift
    options=(--results "$scratch/rows" --short-speed --slowdown 6)
else
    options=(--results "$CARGO_TARGET_DIR/compare.jsonl" --svg "$PWD/docs/comparison.svg")
    # The chart that an earlier run has written is no change to the harness.
    changes=$(git diff HEAD -- . ':!docs' ':!README.md')
    options+=(--commit "$(git rev-parse --short=8 HEAD)${changes:+ with changes $(cksum <<<"$changes" | cut -d' ' -f1)}")
    echo "compare: the rows are saved in ${options[1]}; delete that file to measure them again"
fi

scripts/build.sh holdfast vip-agent holdfast-compare
kernel=$(scripts/guest-kernel.sh "debian-$suite")
# Each page of a guest is a mapping of its own.
((maps >= 4000000)) || sysctl --quiet --write vm.max_map_count=4000000
cd tests
"$programs/holdfast-compare" run --kernel "$kernel" "${options[@]}" "$@"
