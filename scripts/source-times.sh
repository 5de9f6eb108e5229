#!/usr/bin/env bash
# Lets a fresh clone use what another checkout built in the shared target directory.
# Usage: source-times.sh restore (before a build) | save (after a build)
#
# Cargo compares modification times, and a clone gives every file a new one. `save` keeps a copy of the sources as they
# were built. `restore` gives each file with unchanged content the time of its copy, and marks each changed file as new.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=/dev/null
. scripts/env.sh

copies=$CARGO_TARGET_DIR/sources
saved=$CARGO_TARGET_DIR/sources.saved

sources() {
    find . \( -name .git -o -name target -o -path ./fuzz/corpus -o -path ./lab \) -prune -o -type f -print0
}

case ${1:-} in
save)
    rm -rf "$copies" "$saved"
    mkdir --parents "$copies"
    sources | xargs --null cp --preserve=timestamps --parents --target-directory "$copies"
    touch "$saved"
    ;;
restore)
    [[ -e $saved ]] || exit 0
    # The copies say nothing about what was compiled after they were made.
    [[ -z $(find "$CARGO_TARGET_DIR"/*/.fingerprint -type f -newer "$saved" -print -quit) ]] || exit 0
    while IFS= read -r -d '' file; do
        if cmp --silent "$file" "$copies/$file"; then
            touch --reference "$copies/$file" "$file"
        else
            touch "$file"
        fi
    done < <(sources)
    ;;
*)
    echo "usage: source-times.sh restore|save" >&2
    exit 2
    ;;
esac
