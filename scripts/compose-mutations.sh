#!/usr/bin/env bash
# Checks that the simulation of Compose finds each mutation in tests/builds/compose-mutations.patch.
# A mutation's name begins with the number of the rule that must report it.
set -euo pipefail
cd "$(dirname "$0")/.."

patch=tests/builds/compose-mutations.patch
tests=$(TESTS_OF=vip-agent scripts/patched-build.sh --quiet --message-format=json-render-diagnostics <"$patch" |
    jq --raw-output 'select(.target.name == "vip_agent") | .executable // empty')
mapfile -t names < <(grep --only-matching 'bug("[a-z0-9_]*")' "$patch" | cut -d'"' -f2 | sort --unique)
missed=0
for name in "${names[@]}"; do
    # The simulation ends when grep has closed the pipe.
    found=$(HOLDFAST_BUG=$name RUST_BACKTRACE=0 "$tests" --nocapture the_vendors_scripts 2>&1 | grep --max-count=1 "^rule ${name%%_*}:") || true
    [[ -n $found ]] || missed=$((missed + 1))
    printf '%-30s %s\n' "$name" "${found:-NOT FOUND}"
done
((missed == 0))
