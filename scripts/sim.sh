#!/usr/bin/env bash
# The whole product in one thread under a virtual clock: SEEDS seeds (from FROM on, else from anywhere) on all cores, or one (SEED=n). The last line
# says what they came to. Needs no root.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

scripts/rocksdb.sh
# Without --workspace the dependencies would get other features and be compiled again.
cargo build --profile "$profile" --locked --workspace --bin holdfast-sim
if [[ -n ${SEED:-} ]]; then
    exec "$programs/holdfast-sim" --seed "$SEED" "$@"
fi
# Others each time: what one run has tried another needn't.
: "${SEEDS:=1000}" "${FROM:=$((RANDOM * 32768 + RANDOM))}"
echo "sim: $SEEDS seeds from $FROM on"
exec "$programs/holdfast-sim" --seeds "$SEEDS" --from "$FROM" "$@"
