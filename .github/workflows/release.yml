name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  package:
    runs-on: ubuntu-24.04
    # The package runs on the release that it was built on, and on later ones. Debian 12 has the oldest C library.
    container: rust:1.100.1-bookworm
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v4
      # The package's version names the commit, and the checkout belongs to another user than the container's.
      - run: git config --global --add safe.directory "$PWD"
      - name: Check that the tag is the version
        run: grep --line-regexp --fixed-strings "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      # GitHub would change the + in the package's usual name, which would then differ from the name in the checksums.
      - name: Build the package
        run: make package OUTPUT="release/holdfast_${GITHUB_REF_NAME#v}_$(dpkg --print-architecture).deb"
      - name: Write the checksums
        run: cd release && sha256sum -- *.deb >SHA256SUMS
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: release

  publish:
    needs: package
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: release
      - run: sha256sum --check SHA256SUMS
      - name: Attach the files to a draft release
        run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "docs/releases.md has the release notes." SHA256SUMS ./*.deb
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
