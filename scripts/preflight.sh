#!/usr/bin/env bash
# Checks that this machine can run the tests.
# Usage: preflight.sh         checks the user, FUSE and the programs
#        preflight.sh space   checks the space that the builds have left for the test clusters
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

fail() {
    echo "test: $1" >&2
    exit 1
}

if [[ ${1:-} == space ]]; then
    used=$(df --output=pcent /var/tmp | tr --complement --delete 0-9)
    ((used <= 87)) || fail "the volume of /var/tmp is $used % full, so the clusters would report space-low; free 15 % of it"
    exit
fi
needs_root_and_fuse test
for program in cargo jq ip tc ping setpriv unshare mkfs.ext4 mkfs.xfs setfacl logrotate nats-server debootstrap systemd-nspawn; do
    command -v "$program" >/dev/null || fail "$program is not installed; run scripts/setup.sh"
done
compgen -G "/usr/lib/postgresql/*/bin/postgres" >/dev/null || fail "PostgreSQL is not installed; run scripts/setup.sh"
