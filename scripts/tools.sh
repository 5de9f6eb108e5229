#!/usr/bin/env bash
# Gets the programs that this distribution does not package, into a directory that env.sh adds to the PATH. A program
# that cannot be had is only reported: the check that needs it then reports a skip.
# Usage: tools.sh linters   ruff, actionlint and cargo-deny
#        tools.sh all       also Docker Compose, MinIO and the commits of the releases
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

say() { echo "setup: $*"; }

# Usage: from_conda_forge PROGRAM PACKAGE
from_conda_forge() {
    local prefix=$tools/$2
    command -v "$1" >/dev/null && return
    if ! command -v micromamba >/dev/null; then
        say "$1 is missing; install it, or install micromamba so that this script gets it from conda-forge"
        return
    fi
    say "getting $1 from conda-forge"
    rm --recursive --force "$prefix"
    if micromamba create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge "$2"; then
        ln --symbolic --force "$prefix/bin/$1" "$tools/bin/$1"
    else
        say "conda-forge did not deliver $2"
    fi
}

# Debian 12 has only Compose 1, which is a Python program. The tests copy Compose to other machines as one file.
compose_from_debian_13() {
    docker-compose version --short 2>/dev/null | grep --quiet --invert-match '^1\.' && return
    say "getting docker-compose from Debian 13"
    if scripts/debian-packages.sh trixie "$tools/compose" docker-compose; then
        ln --symbolic --force "$tools/compose/usr/libexec/docker/cli-plugins/docker-compose" "$tools/bin/docker-compose"
    else
        say "docker-compose is missing; install version 2 or later"
    fi
}

# The upgrade tests build the released commits.
commits_of_releases() {
    [[ $(git rev-parse --is-shallow-repository) == true ]] || return 0
    # Root's objects would keep the owner from using the repository.
    if [[ -O $root ]] && git fetch --quiet --unshallow; then
        say "fetched the history of this shallow clone"
    else
        say "this clone lacks the released commits; run 'git fetch --unshallow'"
    fi
}

if [[ ${1:-} != linters && ${1:-} != all ]]; then
    echo "usage: tools.sh linters | all" >&2
    exit 2
fi
mkdir --parents "$tools/bin"
for linter in ruff actionlint cargo-deny; do
    from_conda_forge "$linter" "$linter"
done
if [[ $1 == all ]]; then
    from_conda_forge minio minio-server
    compose_from_debian_13
    commits_of_releases
fi
