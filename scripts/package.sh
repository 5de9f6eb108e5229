#!/usr/bin/env bash
# Makes the Debian package that is installed on each node: the two programs, their units, an example and the documents. It runs where the
# C library is as new as here, or newer.
# Usage: package.sh [BINARIES [PACKAGE]]   BINARIES: a folder with both programs; without it they are built
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

binaries=${1:-$CARGO_TARGET_DIR/release}
(($#)) || scripts/build.sh
umask 022
version=$(sed --quiet 's/^version = "\(.*\)"$/\1/p' Cargo.toml | head -n 1)
# Each commit has its own, or apt takes what was built from it for what is installed already.
version+=$(git show --no-patch --format='+%cd.%h' --date=format:%Y%m%d%H%M 2>/dev/null) || true
architecture=$(dpkg --print-architecture)
package=${2:-$CARGO_TARGET_DIR/holdfast_${version}_$architecture.deb}
root=$(mktemp --directory)
trap 'rm -rf "$root"' EXIT
chmod 755 "$root"

install -D --mode 755 --target-directory "$root/usr/bin" "$binaries"/{holdfast,vip-agent}
strip --strip-debug "$root"/usr/bin/*
install -D --mode 644 --target-directory "$root/usr/lib/systemd/system" deploy/systemd/*.service
# Not below /usr/share/doc, which small installations leave out: the runbook has to be there.
documents=$root/usr/share/holdfast
# As they lie here, so that their links lead somewhere.
install -D --mode 644 --target-directory "$documents" README.md LICENSE
install -D --mode 644 LICENSE "$root/usr/share/doc/holdfast/copyright"
install -D --mode 644 --target-directory "$documents/docs" docs/*.md
install -D --mode 644 --target-directory "$documents/docs/adr" docs/adr/*.md
install -D --mode 644 --target-directory "$documents/deploy/examples" deploy/examples/holdfast.toml
cp --recursive deploy/profiles "$documents/deploy"
install -D --mode 644 --target-directory "$documents/tests/tests" tests/tests/{postgres,crashes}.rs
install -D --mode 644 deploy/needrestart.conf "$root/etc/needrestart/conf.d/holdfast.conf"
mkdir --parents "$root/etc/holdfast"
glibc=$(objdump --dynamic-syms "$root"/usr/bin/* | grep --only-matching 'GLIBC_[0-9.]*' | sort --version-sort | tail -n 1)

mkdir "$root/DEBIAN"
cat >"$root/DEBIAN/control" <<END
Package: holdfast
Version: $version
Architecture: $architecture
Maintainer: Holdfast
Depends: libc6 (>= ${glibc#GLIBC_}), libgcc-s1, libstdc++6
Recommends: attr, chrony | time-daemon, default-dbus-system-bus | dbus-system-bus
Section: admin
Priority: optional
Description: one directory on three PBX servers, and the address that follows it
 A file system that replicates every write to two other servers, and an agent
 that holds the virtual address and runs the PBX where the data is.
END
echo /etc/needrestart/conf.d/holdfast.conf >"$root/DEBIAN/conffiles"
# What runs goes on with what it was started with: an upgrade restarts one node at a time, when the operator says so.
cat >"$root/DEBIAN/postinst" <<'END'
#!/bin/sh
set -e
[ ! -d /run/systemd/system ] || systemctl daemon-reload
END
cat >"$root/DEBIAN/prerm" <<'END'
#!/bin/sh
set -e
[ "$1" != remove ] || [ ! -d /run/systemd/system ] || systemctl disable --now vip-agent holdfast
END
chmod 755 "$root"/DEBIAN/{postinst,prerm}
dpkg-deb --root-owner-group -Zgzip --build "$root" "$package" >/dev/null
echo "package: $package"
