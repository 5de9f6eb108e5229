#!/usr/bin/env bash
# Every long test, one after the other, whatever the ones before it have found; ends with a table. It takes hours.
#   STEPS="faults torture"  those alone
#   MINUTES=60 SEED=n       of random faults, and of `torture`
#   CYCLES=200 CUTS=300 MIB=10240 FILES=10000000 OPEN=1000000 SUITE=folder    as with each test's own command
set -uo pipefail
cd "$(dirname "$0")/.."

declare -A steps=(
    [faults]="scripts/demo.sh soak --minutes ${MINUTES:=60} ${SEED:+--seed $SEED}"
    [stalls]="scripts/demo.sh stalls"
    [evening]="scripts/demo.sh evening"
    [pjdfstest]="scripts/pjdfstest.sh ${SUITE:-}"
    [kernel]="env MINUTES= scripts/kernel.sh"
    [torture]="scripts/torture.sh --minutes $MINUTES ${SEED:+--seed $SEED}"
    [crash]="scripts/crash.sh ${CYCLES:-200} ${SEED:-}"
    [power]="scripts/power.sh ${CUTS:-300} ${SEED:-}"
    [checks]="scripts/checks.sh $MINUTES"
    [catch-up]="scripts/catch-up.sh --mib ${MIB:-10240}"
    [digest]="scripts/digest.sh --rounds 10"
    [many]="scripts/many.sh --files ${FILES:-10000000} --open ${OPEN:-1000000}"
    [sim]="env SEED= SEEDS=10000 scripts/sim.sh"
    [mutations]="scripts/mutations.sh"
    [fuzz]="env SEED= SECONDS_EACH=120 scripts/fuzz.sh"
    [properties]="scripts/properties.sh"
)
read -ra wanted <<<"${STEPS:-faults stalls evening pjdfstest kernel torture crash power checks catch-up digest many sim mutations fuzz properties}"
for name in "${wanted[@]}"; do
    [[ -n ${steps[$name]:-} ]] || { echo "soak: there is no step $name; the steps are: ${!steps[*]}" >&2; exit 2; }
done
trap 'echo "soak: interrupted" >&2; exit 130' INT TERM HUP

rows=()
failed=0
for name in "${wanted[@]}"; do
    began=$SECONDS
    echo
    echo "== $name (${#rows[@]} of ${#wanted[@]} done)"
    case $name in
    digest) outcome="measured: its results and targets are above" ;;
    evening | catch-up) outcome="data verified; its times and their targets are above" ;;
    *) outcome=passed ;;
    esac
    # Words, each without a space.
    # shellcheck disable=SC2086
    ${steps[$name]} || { outcome="FAILED, exit code $?"; failed=1; }
    rows+=("$(printf '%-11s %4d min  %s' "$name" $(((SECONDS - began) / 60)) "$outcome")")
done
echo
printf '%s\n' "${rows[@]}"
exit "$failed"
