#!/usr/bin/env bash
# Starts the test runner in scripts/suite/. docs/internals/testing.md describes its variables and its exit codes.
# Usage: test.sh        the gate, which is `make test`
#        test.sh ci     what CI runs after the gate
#        test.sh all    the jobs of the full suite that have not passed yet
#        test.sh soak   the long runs with new seeds
set -euo pipefail
cd "$(dirname "$0")/.."

scope=${1:-gate}
case $scope in
gate | ci | all)
    export HOLDFAST_PROFILE=dev
    # The properties begin from one seed, so that a run can be repeated. `make soak STEPS=properties` takes other seeds.
    export PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1}
    ;;
soak) ;;
*) echo "usage: test.sh [ci | all | soak]" >&2; exit 2 ;;
esac
. scripts/env.sh

# Python would otherwise set LC_CTYPE, and the tests would not run in the caller's locale.
export PYTHONCOERCECLOCALE=0
exec python3 -B scripts/suite/main.py "$scope" "$(realpath --canonicalize-missing "$CARGO_TARGET_DIR")" \
    "${VERDICTS:-$cache/verdicts}"
