#!/usr/bin/env bash
# Formatting, lints and type checks, the oldest supported Rust, the dependency rules of deny.toml, and whether the patches in tests/ apply.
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
        echo "skipped: $1 is not installed (scripts/tools.sh linters)"
    fi
}

echo "check: rustfmt"
cargo fmt --check
cargo fmt --check --manifest-path tests/fuzz/Cargo.toml
echo "check: clippy"
# Each version of Rust has other lints. They fail the check only with the version that CI uses, and in CI itself.
rust_of_ci=$(sed --quiet 's/^ *RUST_VERSION: *//p' .github/workflows/ci.yml)
if [[ -n ${CI:-} || $(rustc --version) == "rustc ${rust_of_ci%.*}."* ]]; then
    level=(--deny warnings)
else
    echo "check: CI uses Rust $rust_of_ci, so the lints of this version are only warnings"
    level=(--cap-lints warn)
fi
cargo clippy --locked --workspace --all-targets -- "${level[@]}"

echo "check: the oldest supported Rust can build the locked dependencies"
scripts/check-rust-version.sh

# `make soak STEPS=kernel` and the builds of other commits run programs outside the tree that they were compiled in.
echo "check: no program has the checkout's path compiled in"
if grep --recursive --line-number --include='*.rs' --exclude-dir=target --fixed-strings 'env!("CARGO_MANIFEST_DIR")' .; then
    echo "check: use a path relative to the package's directory, in which tests run" >&2
    exit 1
fi

echo "check: the patches in tests/ still apply"
# In an archive that is unpacked inside another repository, Git would skip every patch and succeed.
GIT_CEILING_DIRECTORIES=$(realpath ..)
export GIT_CEILING_DIRECTORIES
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
        mypy --strict --cache-dir="$CARGO_TARGET_DIR/mypy" "${typed[@]}"
    fi
fi

echo "check: actionlint"
if_installed actionlint .github/workflows/*.yml

# Advisories are left out, because they need the internet.
echo "check: licences, bans and sources"
if_installed cargo-deny --locked --log-level error check --hide-inclusion-graph licenses bans sources
echo "check: good"
