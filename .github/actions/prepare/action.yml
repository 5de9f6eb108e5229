name: Prepare a runner for the tests
description: Frees disk space, installs Rust and micromamba, and restores the compiled RocksDB libraries.

runs:
  using: composite
  steps:
    # The test clusters need 15 % of the disk free after the builds.
    - name: Remove preinstalled tools that the tests do not use
      shell: bash
      run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet /usr/local/.ghcup /opt/hostedtoolcache/CodeQL
    - name: Install the version of Rust that ci.yml names
      shell: bash
      run: |
        version=$(sed --quiet 's/^ *RUST_VERSION: *//p' .github/workflows/ci.yml)
        rustup toolchain install "$version" --profile default
        rustup default "$version"
    # scripts/tools.sh gets the remaining linters and MinIO with it.
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
    # The cache is restored and saved by the runner's user.
    - shell: bash
      run: sudo install --directory --owner "$USER" /var/cache/holdfast/rocksdb
    # scripts/env.sh names each library after what it depends on, so an older cache is safe to restore.
    - uses: actions/cache@v4
      with:
        path: /var/cache/holdfast/rocksdb
        key: rocksdb-${{ github.workflow }}-${{ hashFiles('Cargo.lock') }}
        restore-keys: rocksdb-${{ github.workflow }}-
