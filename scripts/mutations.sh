#!/usr/bin/env bash
# Checks that the simulation finds each mutation. The patches in tests/mutations/ put all of them into one build, each
# behind a switch. The run in tests/mutations/seeds.txt is tried first, then the scenarios, the histories and up to
# SEEDS random seeds. The check also fails if a recorded run no longer finds its mutation, because `make test` replays
# those runs to find such bugs.
# Usage: mutations.sh [--record] [NAME...]
#   --record    writes the run that found each mutation to tests/mutations/seeds.txt
#   SIMULATOR   names a holdfast-sim that already has the mutations, so that nothing is built
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

seeds=${SEEDS:-3000}
# Most mutations show within this many random seeds.
few=$((seeds < 60 ? seeds : 60))
# Each seed plays the next scenario, so this plays each at least twice.
scenarios=200
# The histories from this seed on are drawn, and so are longer than the enumerated ones.
drawn=2184
patches=(tests/mutations/*.patch)
known=tests/mutations/seeds.txt
record=false
if [[ ${1:-} == --record ]]; then
    record=true
    shift
fi
names=("$@")
((${#names[@]})) || mapfile -t names < <(grep --no-filename --only-matching 'bug("[a-z0-9_]*")' "${patches[@]}" | cut -d'"' -f2 | sort --unique)
for name in "${names[@]}"; do
    grep --quiet --fixed-strings "bug(\"$name\")" "${patches[@]}" || { echo "mutations: no patch in tests/mutations/ has $name" >&2; exit 2; }
done
if [[ -z ${SIMULATOR:-} ]]; then
    echo "mutations: building the simulation with all mutations"
    cat "${patches[@]}" | scripts/patched-build.sh --quiet --no-default-features \
        --features holdfast-tests/simulation --bin holdfast-sim
    SIMULATOR=$patched_programs/holdfast-sim
fi

# Runs COUNT seeds from FIRST with a mutation. If one breaks a promise, this succeeds and sets `kind`, `seed` and `found`.
# Usage: search NAME random|scenario|history FIRST COUNT, or search NAME actions SEED 1 ACTIONS
search() {
    local range=(--from "$3" --seeds "$4")
    kind=$2 actions=${5:-}
    case $kind in
    random) mode=() ;;
    scenario) mode=(--scenarios) ;;
    history) mode=(--histories) ;;
    actions) mode=(--actions "$actions") range=(--seed "$3") ;;
    esac
    # A single seed reports its broken promise in another form than a range does.
    found=$(HOLDFAST_BUG=$1 "$SIMULATOR" --mutant-friendly "${mode[@]}" "${range[@]}" |
        sed "s/^broken after [^:]*:/found: seed $3,/" | grep --max-count=1 '^found: seed') || true
    [[ $found =~ ^found:\ seed\ ([0-9]+) ]] && seed=${BASH_REMATCH[1]}
}

search_known() {
    local _name kind_known seed_known actions_known
    read -r _name kind_known seed_known actions_known < <(grep "^$1 " "$known") &&
        search "$1" "$kind_known" "$seed_known" 1 "$actions_known"
}

remember() {
    local lines
    lines=$(grep --invert-match "^$1 " "$known"; echo "$1 $kind $seed${actions:+ $actions}")
    LC_ALL=C sort <<<"$lines" >"$known"
}

missed=0
searched=0
for name in "${names[@]}"; do
    if ! search_known "$name"; then
        searched=$((searched + 1))
        search "$name" random 1 "$few" || search "$name" scenario 0 "$scenarios" ||
            search "$name" history "$drawn" "$seeds" || search "$name" random $((few + 1)) $((seeds - few)) || true
    fi
    if [[ -z $found ]]; then
        missed=$((missed + 1))
        result="NOT FOUND in $seeds seeds"
    elif ! HOLDFAST_BUG='' "$SIMULATOR" "${mode[@]}" --seed "$seed" >/dev/null; then
        missed=$((missed + 1))
        result="NOT FOUND: $kind seed $seed also fails without the mutation"
    else
        result="$kind ${found#found: }"
        ! $record || remember "$name"
    fi
    printf '%-30s %.170s\n' "$name" "$result"
done
$record && searched=0
((searched == 0)) || echo "$searched runs in $known no longer find their mutation; 'scripts/mutations.sh --record' replaces them"
echo "$((${#names[@]} - missed)) of ${#names[@]} mutations were found"
((missed == 0 && searched == 0))
