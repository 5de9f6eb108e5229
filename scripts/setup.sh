#!/usr/bin/env bash
# Brings a fresh Debian 12, Debian 13 or Ubuntu 24.04 to where `make demo` and `make test` work; installs only what is missing.
# Everything but the Rust toolchain comes from the distribution's packages. `setup.sh all` also runs tools.sh.
set -euo pipefail

say() { echo "setup: $*"; }
fail() { echo "setup: $*" >&2; exit 1; }

packages=(
    # to build
    g++ libclang-dev clang make git
    # to build the package, and to test it
    debhelper lintian
    # to run the tests and the lints
    curl jq openssl shellcheck mypy xz-utils
    # to run three nodes on one machine, and the demo's PBX stand-in
    iproute2 iputils-ping fuse3 procps util-linux postgresql
    # the demo's calls: the Kamailio profile, and the router in front of it
    kamailio kamailio-postgres-modules rtpengine-daemon redis-server nftables
    # what the tests put on the mount and under the store
    # (power cuts lay both file systems over each other on loop devices)
    attr acl e2fsprogs xfsprogs mount rsync fio python3 python3-lmdb logrotate nats-server libnss-wrapper
    # the backup timer
    restic openssh-client
    # to play repaired recordings
    sox
    # three booted machines, for the tests of systemd's units
    debootstrap systemd-container
    # what Docker and the OCF resource agents need; the tests unpack those two without installing them
    libdevmapper1.02.1 libseccomp2 gawk
)
# `setup.sh all` adds the browser for `make test-all`. Ubuntu has it only as a snap, so that test is skipped there.
# The tests unpack Prometheus without installing it, so no service starts.
if [[ ${1:-} == all ]] && grep --quiet --line-regexp 'ID=debian' /etc/os-release; then
    packages+=(chromium fonts-dejavu-core)
fi
# debootstrap verifies Debian 13 with these keys, which Ubuntu does not install by default.
[[ ${1:-} != all ]] || packages+=(debian-archive-keyring)
scripts=$(dirname "$0")
oldest_rust=$(sed --quiet 's/^rust-version = "\(.*\)"$/\1/p' "$scripts/../Cargo.toml")

missing_packages() {
    local package
    for package in "${packages[@]}"; do
        [[ $(dpkg-query --show --showformat='${db:Status-Status}' "$package" 2>/dev/null) == installed ]] || echo "$package"
    done
}

# PostgreSQL is wanted for its programs; no server shall be started beside the PBX of this machine.
without_postgresql_server() {
    local file=/etc/postgresql-common/createcluster.conf
    apt-get install --yes --no-install-recommends postgresql-common
    [[ ! -f $file ]] || sed --in-place --regexp-extended 's/^#?\s*(create_main_cluster)\s*=.*/\1 = false/' "$file"
}

# As above: the tests start their own.
without_nats_service() {
    mkdir --parents /etc/systemd/system
    [[ ! -e /etc/systemd/system/nats-server.service ]] || return 0
    say "nats-server: installed for the tests; its service is masked (\`systemctl unmask nats-server\` lets it start)"
    ln --symbolic /dev/null /etc/systemd/system/nats-server.service
}

# The demo starts these programs itself. Each package has a service of its own name.
without_call_services() {
    local package
    mkdir --parents /etc/systemd/system
    for package in kamailio rtpengine-daemon redis-server; do
        [[ " $* " == *" $package "* && ! -e /etc/systemd/system/$package.service ]] || continue
        say "$package: installed for the demo; its service is masked (\`systemctl unmask $package\` lets it start)"
        ln --symbolic /dev/null "/etc/systemd/system/$package.service"
    done
}

install_packages() {
    local missing
    mapfile -t missing < <(missing_packages)
    if ((${#missing[@]} == 0)); then
        say "all ${#packages[@]} packages are installed"
        return
    fi
    say "missing packages: ${missing[*]}"
    ((EUID == 0)) || fail "installing them requires root; run this script as root, or install them manually"
    export DEBIAN_FRONTEND=noninteractive
    say "apt-get update"
    apt-get update --quiet
    [[ " ${missing[*]} " != *" postgresql "* ]] || without_postgresql_server
    [[ " ${missing[*]} " != *" nats-server "* ]] || without_nats_service
    without_call_services "${missing[@]}"
    say "apt-get install"
    # Without recommended packages, rtpengine comes without its kernel module and DKMS.
    apt-get install --quiet --yes --no-install-recommends "${missing[@]}"
    mapfile -t missing < <(missing_packages)
    ((${#missing[@]} == 0)) || fail "still missing after the installation: ${missing[*]}"
}

check_rust() {
    command -v cargo >/dev/null || PATH=$HOME/.cargo/bin:$PATH
    local version part
    version=$(cargo --version 2>/dev/null | cut -d' ' -f2) ||
        fail "no Rust toolchain: install one from https://rustup.rs, version $oldest_rust or newer"
    [[ $(printf '%s\n' "$oldest_rust" "$version" | sort --version-sort | head -n1) == "$oldest_rust" ]] ||
        fail "Rust $version is too old: $oldest_rust or newer is needed (\`rustup update\`)"
    for part in fmt clippy; do
        cargo "$part" --version &>/dev/null && continue
        say "adding cargo $part"
        rustup component add "${part/fmt/rustfmt}" ||
            fail "cargo $part is missing and rustup cannot add it; install it for \`make test\`"
    done
    say "Rust $version"
}

shared_directories() {
    ((EUID != 0)) || mkdir --parents /var/cache/holdfast
}

check_fuse() {
    [[ -e /dev/fuse ]] || { ((EUID == 0)) && modprobe fuse 2>/dev/null; } || true
    [[ -e /dev/fuse ]] || say "warning: /dev/fuse does not exist and the fuse module cannot be loaded; you can build Holdfast here, but not run it"
}

command -v apt-get >/dev/null && command -v dpkg-query >/dev/null ||
    fail "this machine has no apt; install the equivalents of these Debian packages manually: ${packages[*]}"
install_packages
check_rust
shared_directories
check_fuse
[[ ${1:-} != all ]] || "$scripts/tools.sh" all
say "ready"
