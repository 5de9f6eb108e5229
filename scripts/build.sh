#!/usr/bin/env bash
# Builds the programs and nothing else.
# Usage: build.sh [PROGRAM...]
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

scripts/rocksdb.sh
# The whole workspace, whatever is wanted of it: a smaller choice has other features and is compiled anew.
if (($# > 0)); then
    # The package has both.
    [[ " $* " != *" vip-agent "* ]] || set -- "$@" holdfast-calls
    features=holdfast-tests/clusters
    [[ " $* " != *" holdfast-sim "* ]] || features+=,holdfast-tests/simulation
    [[ ! " $* " =~ \ holdfast-(bench|compare)\  ]] || features+=,holdfast-tests/benchmarks
    exec cargo build --profile "$profile" --workspace --locked --no-default-features --features "$features" "${@/#/--bin=}"
fi
cargo build --profile "$profile" --workspace --bins --locked
# Root's optimised programs are also at a path that does not depend on the checkout.
if [[ $profile == release && $cache == /var/cache/holdfast ]] && ! printenv CARGO_TARGET_DIR >/dev/null; then
    install -D --target-directory "$cache/target/release" \
        "$programs"/{holdfast,vip-agent,holdfast-{bench,calls,demo,lab,power,sim,torture}}
    programs=$cache/target/release
fi
echo
echo "build: done"
for name in holdfast vip-agent holdfast-lab holdfast-demo holdfast-power holdfast-bench; do
    printf '  %s\n' "$programs/$name"
done
