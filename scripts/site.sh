#!/usr/bin/env bash
# Builds the README and the manual as a web site with search. It needs no Rust toolchain.
# Usage: site.sh [DIRECTORY]; the default is `site` in the target directory.
set -euo pipefail
output=${1:+$(realpath --canonicalize-missing -- "$1")}
cd "$(dirname "$0")/.."
. scripts/env.sh
output=${output:-$CARGO_TARGET_DIR/site}

# MkDocs empties its output directory, so that must not hold anything but an earlier site of this manual.
is_earlier_site() {
    [[ -f $output/search/search_index.json ]] && grep --quiet --no-messages '<title>Holdfast</title>\|- Holdfast</title>' "$output/index.html"
}
if [[ -e $output && -n $(ls --almost-all -- "$output") ]] && ! is_earlier_site; then
    echo "site: $output has other files than an earlier site; name a new or empty directory" >&2
    exit 2
fi
if [[ $(dpkg-query --show --showformat='${db:Status-Status}' mkdocs-material 2>/dev/null) != installed ]]; then
    ((EUID == 0)) || { echo "site: MkDocs is missing; run 'apt-get install mkdocs mkdocs-material' as root" >&2; exit 1; }
    apt-get update --quiet
    DEBIAN_FRONTEND=noninteractive apt-get install --quiet --yes --no-install-recommends mkdocs mkdocs-material
fi

# The pages keep the layout of the source tree, so that their links work on the site as in the repository.
work=$(mktemp --directory)
trap 'rm -rf "$work"' EXIT
mkdir "$work/pages"
cp --recursive --parents README.md CONTRIBUTING.md LICENSE docs deploy proto/proto "$work/pages"
cp mkdocs.yml "$work"
mkdocs build --strict --config-file "$work/mkdocs.yml" --site-dir "$output"
echo "site: built in $output; view it with 'python3 -m http.server --bind 127.0.0.1 --directory $output'"
