#!/usr/bin/env bash
# Formatting, lints and type checks, the dependency rules of deny.toml, and whether the patches in tests/ apply.
set -euo pipefail
cd "$(dirname "$0")/.."
# Clippy shares the output of build scripts with the quick build, so it needs the same environment.
export HOLDFAST_PROFILE=dev
. scripts/env.sh

# Prints the scripts whose first line or file name matches, except those that scripts/lint-exempt.txt lists.
scripts_of() {
    local interpreter=$1 suffix=$2 file
    while IFS= read -r file; do
        if [[ $file == *."$suffix" ]] || head --lines=1 "$file" | grep --quiet --text --extended-regexp "^#!.*[/ ]($interpreter)\$"; then
            echo "$file"
        fi
    done < <(find . \( -name .git -o -name target -o -path ./tests/fuzz/corpus -o -path ./lab \) -prune \
        -o -type f ! -name '*.rs' -printf '%P\n' | grep --invert-match --line-regexp --fixed-strings --file scripts/lint-exempt.txt)
}

# Runs a program that Debian does not package, or reports that it is absent.
if_installed() {
    if command -v "$1" >/dev/null; then
        "$@"
    else
        echo "skipped: $1 is not installed (conda-forge has it)"
    fi
}

echo "check: rustfmt"
cargo fmt --check
cargo fmt --check --manifest-path tests/fuzz/Cargo.toml
echo "check: clippy"
cargo clippy --locked --workspace --all-targets -- -D warnings
echo "check: the fuzz targets compile"
RUSTFLAGS="--cfg fuzzing" cargo check --locked --manifest-path tests/fuzz/Cargo.toml --target-dir "$CARGO_TARGET_DIR/fuzz"

# `make kernel` and the builds of other commits run programs outside the tree that they were compiled in.
echo "check: no program has the checkout's path compiled in"
if grep --recursive --line-number --include='*.rs' --exclude-dir=target --fixed-strings 'env!("CARGO_MANIFEST_DIR")' .; then
    echo "check: use a path relative to the package's directory, in which tests run" >&2
    exit 1
fi

echo "check: the patches in tests/ still apply"
cat tests/mutations/*.patch | git apply --check
for patch in tests/builds/*.patch; do
    git apply --check "$patch"
done

echo "check: shellcheck"
mapfile -t shell < <(scripts_of 'sh|bash' sh)
shellcheck --external-sources "${shell[@]}"

mapfile -t python < <(scripts_of 'python3?' py)
if ((${#python[@]} > 0)); then
    echo "check: ruff"
    if_installed ruff check --no-cache "${python[@]}"
    mapfile -t typed < <(printf '%s\n' "${python[@]}" | grep --invert-match --extended-regexp '(^|/)tests/')
    if ((${#typed[@]} > 0)); then
        echo "check: mypy"
        mypy --strict --cache-dir=/dev/null "${typed[@]}"
    fi
fi

echo "check: actionlint"
if_installed actionlint .github/workflows/*.yml

# Advisories are left out, because they need the internet.
echo "check: licences, bans and sources"
if_installed cargo-deny --locked check --hide-inclusion-graph licenses bans sources
echo "check: good"
