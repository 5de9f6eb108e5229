#!/usr/bin/env bash
# Runs test programs that are already built, several at a time, each job in a process of its own.
# Usage: run-tests.sh JOBS LIST
# Each line of LIST is one job, with tabs between its fields: a title, the package's directory, the test program and,
# optionally, the name of the one test to run. A job prints one line, and its whole output if it fails.
set -euo pipefail
# shellcheck source=/dev/null
. "$(dirname "$0")/sum.sh"

jobs_max=$1
logs=$(mktemp --directory)
trap 'rm -rf "$logs"' EXIT

# A test that skips prints one such line (tests/skip.rs), and its program counts it as passed.
count_skipped() { grep --text --count '^skipped: ' "$1" || true; }

run_job() {
    local log=$1 title=$2 directory=$3 program=$4 test=$5 began=$SECONDS status=0
    (cd "$directory" && exec "$program" ${test:+--exact "$test"}) </dev/null >"$log" 2>&1 || status=$?
    if ((status == 0)) && [[ -n $test && $(sum_passed "$log") == 0 ]]; then
        echo "There is no test named $test. Correct the list that names it." >>"$log"
        status=1
    fi
    if ((status == 0)); then
        local verdict=ok
        [[ -z $test || $(count_skipped "$log") == 0 ]] || verdict=skip
        printf '%-6s %4d s  %s\n' "$verdict" $((SECONDS - began)) "$title"
        grep --text '^skipped: ' "$log" || true
        return
    fi
    (($(sum_failed "$log") > 0)) || count_failure "$log" "$title"
    # The totals are printed once, at the end.
    printf 'FAILED %4d s  %s\n%s\n' $((SECONDS - began)) "$title" "$(grep --text --invert-match '^test result: ' "$log")"
}

count=0
while IFS=$'\t' read -r title directory program test; do
    while (($(jobs -rp | wc -l) >= jobs_max)); do
        wait -n || true
    done
    count=$((count + 1))
    run_job "$logs/$count.log" "$title" "$directory" "$program" "$test" &
done <"$2"
wait

((count > 0)) || { echo "run-tests: the list of tests is empty" >&2; exit 1; }
cat "$logs"/*.log >"$logs/all"
failed=$(sum_failed "$logs/all")
skipped=$(count_skipped "$logs/all")
verdict=ok
((failed == 0)) || verdict=FAILED
echo "test result: $verdict. $(($(sum_passed "$logs/all") - skipped)) passed; $failed failed; $skipped skipped;"
((failed == 0))
