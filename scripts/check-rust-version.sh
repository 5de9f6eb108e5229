#!/usr/bin/env bash
# Checks that the oldest Rust that Cargo.toml and the README promise is new enough for every package in Cargo.lock.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

fail() {
    echo "check: $1" >&2
    exit 1
}

promised=$(sed --quiet 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
too_new=$(cargo metadata --locked --format-version 1 --filter-platform "$(rustc -vV | sed --quiet 's/^host: //p')" |
    jq --raw-output --arg promised "$promised" '
        def version: split(".") + ["0"] | .[:3] | map(tonumber);
        [.packages[] | select(.rust_version and (.rust_version | version) > ($promised | version))
            | "\(.name) needs \(.rust_version)"] | join(", ")')
[[ -z $too_new ]] || fail "Cargo.toml has rust-version $promised, but $too_new; raise it, or lock older versions"
grep --quiet --fixed-strings "Rust $promised or newer" README.md || fail "README.md must say 'Rust $promised or newer', as Cargo.toml does"
