#!/usr/bin/env bash
# The whole product in one thread under a virtual clock: SEEDS seeds (from FROM on, else from anywhere) on all cores, or one (SEED=n). The last line
# says what they came to. Needs no root.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

# Without --workspace the dependencies would get other features and be compiled again.
cargo build --release --locked --workspace --bin holdfast-sim
if [[ -n ${SEED:-} ]]; then
    exec "$CARGO_TARGET_DIR/release/holdfast-sim" --seed "$SEED" "$@"
fi
# Others each time: what one run has tried another needn't.
: "${SEEDS:=1000}" "${FROM:=$((RANDOM * 32768 + RANDOM))}"
echo "sim: $SEEDS seeds from $FROM on"
exec "$CARGO_TARGET_DIR/release/holdfast-sim" --seeds "$SEEDS" --from "$FROM" "$@"
