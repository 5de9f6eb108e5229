#!/usr/bin/env bash
# Builds test programs, and prints a line for each: its title, its package's directory and its path, separated by tabs.
# Usage: build-tests.sh [PATTERN]
# With a pattern, only the programs that may have a test whose name contains it are built.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

build() {
    cargo test --profile "$profile" --locked --no-run --message-format=json-render-diagnostics "$@" | jq --raw-output '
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

scripts/rocksdb.sh >&2
if (($# == 0)); then
    # This includes the programs that the cluster tests start.
    build --workspace | sort
    exit
fi

cargo metadata --no-deps --format-version 1 | jq --raw-output '
    .packages[] | .name as $package | .targets[] | select(.test) | [$package, .kind[0], .name, .src_path] | @tsv' |
    while IFS=$'\t' read -r package kind name main; do
        may_match "$(dirname "$main")" "$1" || continue
        target=(--test "$name")
        [[ $kind != lib ]] || target=(--lib)
        [[ $name != clusters ]] || cargo build --profile "$profile" --locked --workspace --bins
        # The second package builds nothing here; see its manifest.
        build --package "$package" --package holdfast-compatibility "${target[@]}"
    done
