#!/usr/bin/env bash
# Builds test programs, and writes a line for each to LIST: its title, its package's directory and its path, separated by tabs.
# Usage: build-tests.sh LIST [PATTERN]
# With a pattern, only the programs that may have a test whose name contains it are built.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

list=$1
pattern=${2:-}
# These are the features of the demo's build, so its programs are not compiled again. They leave out the benchmarks.
options=(--profile "$profile" --locked --no-default-features --features holdfast-tests/clusters)

build() {
    cargo test "${options[@]}" --no-run --message-format=json-render-diagnostics "$@" | jq --raw-output '
        select(.profile.test and .executable) | (.manifest_path | rtrimstr("/Cargo.toml")) as $directory
        | ["\($directory | split("/") | last): \(.target.kind[0]) \(.target.name)", $directory, .executable] | @tsv'
}

# A test's name consists of modules and a function, separated by `::`. The pattern can be part of such a name only if the
# sources declare each of its pieces.
may_match() {
    local sources=$1 rest=$2
    while [[ $rest == *::* ]]; do
        grep --recursive --quiet --include='*.rs' --extended-regexp "\\bmod \\w*${rest%%::*}\\b" "$sources" || return 1
        rest=${rest#*::}
    done
    grep --recursive --quiet --include='*.rs' --extended-regexp "\\b(fn|mod) \\w*$rest" "$sources"
}

scripts/rocksdb.sh
if [[ -z $pattern ]]; then
    build --workspace | sort >"$list"
    # The cluster tests start or package these. `cargo test` has built only those whose package has integration tests.
    cargo build "${options[@]}" --workspace --bins
    exit
fi

cargo metadata --no-deps --format-version 1 | jq --raw-output '
    .packages[] | .name as $package | .targets[] | select(.test and .kind != ["bin"]) | [$package, .kind[0], .name, .src_path] | @tsv' |
    while IFS=$'\t' read -r package kind name main; do
        may_match "$(dirname "$main")" "$pattern" || continue
        target=(--test "$name")
        [[ $kind != lib ]] || target=(--lib)
        [[ $name != clusters ]] || cargo build "${options[@]}" --workspace --bins
        # The second package builds nothing here; see its manifest.
        build --package "$package" --package holdfast-compatibility "${target[@]}"
    done >"$list"
