#!/usr/bin/env bash
# Usage: test.sh                the gate: lints, unit and property tests, and the cluster tests that tests/gate.txt lists
#        test.sh all            the same with the optimised build and every cluster test, and a minute of fuzzing for each decoder
#        test.sh only PATTERN   the tests whose names contain PATTERN, and no lints
# The last line is `N passed, N failed, N skipped`; the exit code says the same.
# A step that fails without naming a failed test (formatting, a lint, a test program that crashed) counts as one.
set -uo pipefail
cd "$(dirname "$0")/.." || exit

scope=${1:-gate}
pattern=${2:-}
case $scope in
gate) steps=6 HOLDFAST_PROFILE=dev ;;
all) steps=10 HOLDFAST_PROFILE=release ;;
only) steps=2 HOLDFAST_PROFILE=dev ;;
*) echo "usage: test.sh [all | only PATTERN]" >&2; exit 2 ;;
esac
if [[ $scope == only && ! $pattern =~ ^(::)?([[:alnum:]_]+(::)?)+$ ]]; then
    echo "test: ONLY must be part of a test's name, such as failover::a_cut; got '$pattern'" >&2
    exit 2
fi
export HOLDFAST_PROFILE
. scripts/env.sh
# shellcheck source=/dev/null
. scripts/sum.sh

# Cluster tests mostly wait, so more of them run at once than there are cores.
cluster_jobs=${JOBS:-3}

# The properties begin from one seed, so that a run can be repeated; `make properties` takes others, and far more cases.
export PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1}
# A mount that hangs must not hang the run. A slow machine may take twice as long as usual.
step_limit=80m
number=0
# Steps that failed, for the summary.
failed=()
work=$(mktemp --directory)
log=$work/log
: >"$log"
mkfifo "$work/said"
trap '[[ -z ${beside:-} ]] || kill -TERM -- "-$beside" 2>/dev/null; rm -rf "$work"' EXIT
trap interrupted INT TERM HUP
# Steps run as jobs: an interrupt comes here first, and ends the step with all that it has started.
set -m

# shellcheck disable=SC2317 # The trap calls it.
interrupted() {
    trap '' INT TERM HUP
    echo "test: interrupted" >&2
    # `timeout` hands it on to the step's whole process group.
    [[ -s $work/pid ]] && kill -TERM "$(<"$work/pid")" 2>/dev/null && wait "$running"
    exit 130
}

step() {
    local title=$1 began=$SECONDS status before shown
    shift
    number=$((number + 1))
    echo
    echo "== $number/$steps $title"
    before=$(sum_failed "$log")
    # Not a pipeline: that would end with whoever holds its end last, and what hangs may hold it for ever.
    tee -a "$log" <"$work/said" &
    shown=$!
    (echo "$BASHPID" >"$work/pid" && exec timeout --kill-after=60 "$step_limit" "$@") >"$work/said" 2>&1 &
    running=$!
    wait "$running"
    status=$?
    : >"$work/pid"
    timeout 10 tail --pid="$shown" -f /dev/null || kill "$shown"
    if ((status == 124 || status == 137)); then
        echo "test: stopped after $step_limit" | tee -a "$log"
    fi
    if ((status != 0)); then
        failed+=("$title (exit code $status)")
        (($(sum_failed "$log") > before)) || count_failure "$log" "$title"
    fi
    echo "== $((SECONDS - began)) s"
    return "$status"
}

finish() {
    echo
    echo "== $((SECONDS / 60)) min $((SECONDS % 60)) s"
    for title in "${failed[@]}"; do
        echo "failed: $title"
    done
    ((${#failed[@]} == 0)) || failed_tests "$log"
    echo "$(sum_passed "$log") passed, $(sum_failed "$log") failed, $(sum_of skipped "$log") skipped"
    ((${#failed[@]} == 0)) && exit 0
    exit 1
}

need() {
    echo "test: $1" >&2
    count_failure "$log" "what the tests need"
    failed+=("what the tests need: $1")
}

((EUID == 0)) || need "the tests create mounts and network namespaces; run them as root"
[[ -e /dev/fuse ]] || need "/dev/fuse does not exist; run 'modprobe fuse'"
for program in cargo jq ip tc ping setpriv unshare mkfs.ext4 mkfs.xfs setfacl logrotate nats-server python3; do
    command -v "$program" >/dev/null || need "there is no $program: run scripts/setup.sh"
done
compgen -G "/usr/lib/postgresql/*/bin/postgres" >/dev/null || need "there is no PostgreSQL: run scripts/setup.sh"
((${#failed[@]} == 0)) || finish

# Prints the names in a list of tests, without its comments.
names_in() { sed 's/ *#.*//; /^$/d' "$1"; }

# Turns the names of cluster tests into jobs for run-tests.sh.
cluster_jobs_for() {
    local name
    while read -r name; do
        printf '%s\t%s\t%s\t%s\n' "$name" tests "$clusters" "$name"
    done
}

# shellcheck disable=SC2016 # The inner shell expands its arguments.
step "build" bash -c 'scripts/build-tests.sh "${@:2}" >"$1"' - "$work/programs" ${pattern:+"$pattern"} || finish
clusters=$(awk -F '\t' '$1 == "tests: test clusters" { print $3 }' "$work/programs")
grep '^simulation: test ' "$work/programs" >"$work/simulation"
grep --invert-match --extended-regexp '^(tests: test clusters|simulation: test )' "$work/programs" >"$work/unit"

# Prints the names of a program's tests that contain the pattern, without the ignored ones.
tests_in() {
    comm -23 <("$1" --list "$pattern" | sort) <("$1" --list --ignored "$pattern" | sort) | sed --quiet 's/: test$//p'
}

if [[ $scope == only ]]; then
    while IFS=$'\t' read -r title directory program; do
        tests_in "$program" | while read -r name; do
            printf '%s\t%s\t%s\t%s\n' "${title%%:*}: $name" "$directory" "$program" "$name"
        done
    done <"$work/programs" >"$work/matching"
    [[ -s $work/matching ]] || { need "no test has '$pattern' in its name"; finish; }
    step "tests that match $pattern" scripts/run-tests.sh "${JOBS:-1}" "$work/matching"
    finish
fi

step "format and lints" scripts/check.sh

# The builds are done, so this is the space that the test clusters get.
used=$(df --output=pcent /var/tmp | tr --complement --delete 0-9)
((used <= 87)) || { need "the volume of /var/tmp is $used % full, so the clusters would report space-low; free 15 % of it"; finish; }

if [[ $scope == all ]]; then
    tests_in "$clusters"
else
    names_in tests/gate.txt
fi >"$work/selected"
names_in tests/exclusive.txt >"$work/exclusive"
if unknown=$(grep --line-regexp --fixed-strings --invert-match --file <(tests_in "$clusters") "$work/exclusive"); then
    need "tests/exclusive.txt names tests that do not exist: $unknown"
    finish
fi
grep --line-regexp --fixed-strings --invert-match --file "$work/exclusive" "$work/selected" | cluster_jobs_for >"$work/shared"
grep --line-regexp --fixed-strings --file "$work/exclusive" "$work/selected" | cluster_jobs_for >"$work/alone"

# The simulation has its own clock, so it can use whatever processor time the other tests leave.
# shellcheck disable=SC2016 # The inner shell expands its arguments.
step "unit and property tests, simulations, the fuzz corpus" bash -c \
    'nice -n 19 scripts/run-tests.sh 1 "$1" & scripts/run-tests.sh 1 "$2"; status=$?; wait "$!" && exit "$status"' \
    - "$work/simulation" "$work/unit"
step "examples in the API documentation" cargo test --profile "$HOLDFAST_PROFILE" --locked --workspace --doc
if [[ $scope == all ]]; then
    # Otherwise each test on booted machines builds its own.
    export HOLDFAST_PACKAGE=$work/holdfast.deb
    step "the package" env DPKG_DEB_COMPRESSOR_TYPE=none scripts/package.sh "$programs" "$HOLDFAST_PACKAGE" || finish
    echo "test: the fuzzers are built and run at low priority during the cluster tests; their results follow those"
    (
        status=0
        SECONDS_EACH=60 SEED=1 TIMEOUT=60 nice -n 19 scripts/fuzz.sh >"$work/fuzz" 2>&1 || status=$?
        echo "$status" >"$work/fuzz.status"
    ) &
    beside=$!
fi
step "cluster tests, $cluster_jobs at a time" scripts/run-tests.sh "$cluster_jobs" "$work/shared"
step "cluster tests that run alone" scripts/run-tests.sh 1 "$work/alone"
if [[ $scope == all ]]; then
    names_in tests/debian-13.txt | cluster_jobs_for >"$work/debian-13"
    step "booted machines with Debian 13" env HOLDFAST_SUITE=trixie scripts/run-tests.sh 1 "$work/debian-13"
fi
# shellcheck disable=SC2016 # The inner shell expands its arguments.
[[ -z ${beside:-} ]] || step "fuzzing" \
    bash -c 'tail --pid="$1" -f /dev/null; cat "$2"; exit "$(<"$2.status")"' - "$beside" "$work/fuzz"
[[ $scope != all ]] || step "a power failure with Holdfast and with DRBD" scripts/compare.sh --quick
finish
