#!/usr/bin/env bash
# Runs real calls through six faults on a cluster on this machine, then verifies the calls and all acknowledged data.
# The arguments go to holdfast-demo; `--help` lists its other scenarios.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

needs_root_and_fuse demo
# holdfast-lab removes the cluster of a demo that was killed.
scripts/build.sh holdfast vip-agent holdfast-demo holdfast-lab
echo
if [[ $profile == dev ]]; then
    echo "demo: this is the quick build, whose calls are silent for longer; \`make demo OPTIMISED=1\` gives the manual's figures"
else
    echo "demo: this is the optimised build"
fi
exec "$programs/holdfast-demo" "$@"
