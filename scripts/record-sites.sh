#!/usr/bin/env bash
# Records the configuration file that a release writes for each built-in profile, and the profile's record if it has one.
# Usage: record-sites.sh BINARIES DIRECTORY
set -euo pipefail
(($# == 2)) || { echo "usage: record-sites.sh BINARIES DIRECTORY" >&2; exit 2; }
work=$(mktemp --directory)
trap 'rm -rf "$work"' EXIT

for directory in "$(dirname "$0")"/../deploy/profiles/*/; do
    profile=$(basename "$directory")
    "$1/holdfast" init --cluster pbx --profile "$profile" --vip 10.0.0.9/24 --mount /srv/holdfast \
        --node n1=10.0.0.1 --node n2=10.0.0.2 --node n3=10.0.0.3 --out "$work/$profile" >/dev/null
    for file in holdfast.toml profile.json; do
        if [[ -e $work/$profile/n1/$file ]]; then
            install -D --mode 644 "$work/$profile/n1/$file" "$2/$profile/$file"
        fi
    done
done
