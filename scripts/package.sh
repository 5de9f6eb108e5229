#!/usr/bin/env bash
# Builds the Debian package with debhelper, from the files in deploy/debian. The package runs on this release of Debian or
# Ubuntu and on later ones.
# Usage: package.sh [--output PACKAGE] [BINARIES [PACKAGE]]
# The package is written to cargo's target directory, unless PACKAGE names a file.
# BINARIES is a directory that contains holdfast, holdfast-calls and vip-agent. Without it, they are built first.
set -euo pipefail
cd "$(dirname "$0")/.."
[[ ${HOLDFAST_PROFILE:-} == dev ]] || export HOLDFAST_PROFILE=dist
. scripts/env.sh

command -v dh >/dev/null || { echo "package: debhelper is not installed; run scripts/setup.sh" >&2; exit 1; }
if [[ ${1:-} == --output ]]; then
    output=${2:?usage: package.sh --output PACKAGE}
    shift 2
fi
binaries=${1:-$programs}
(($#)) || scripts/build.sh holdfast vip-agent
umask 022
version=$(sed --quiet 's/^version = "\(.*\)"$/\1/p' Cargo.toml | head -n 1)
# Each commit gets its own version. Otherwise apt would treat a newer build as already installed.
version+=$(git show --no-patch --format='+%cd.%h' --date=format:%Y%m%d%H%M 2>/dev/null) || true
# The suffix sorts lower, so that apt replaces a quick build with the optimised build of the same commit.
(($#)) || [[ $profile != dev ]] || version+='~quick'
package=${2:-${output:-$CARGO_TARGET_DIR/holdfast_${version}_$(dpkg --print-architecture).deb}}
work=$(mktemp --directory)
trap 'rm -rf "$work"' EXIT
source=$work/holdfast

install -D --target-directory "$source/bin" "$binaries"/{holdfast,holdfast-calls,vip-agent}
install -D --mode 644 deploy/needrestart.conf "$source/needrestart/holdfast.conf"
cp --recursive deploy/debian "$source"
cp deploy/systemd/holdfast.service "$source/debian/holdfast.service"
cp deploy/systemd/vip-agent.service "$source/debian/holdfast.vip-agent.service"
cp deploy/systemd/holdfast-backup.service "$source/debian/holdfast.holdfast-backup.service"
cp deploy/systemd/holdfast-backup.timer "$source/debian/holdfast.holdfast-backup.timer"
cp --recursive deploy/systemd/system.slice.d "$source"
install -D deploy/backup/holdfast-backup "$source/libexec/holdfast-backup"
# The manual keeps the layout of the source tree, so that its links work. It is not in /usr/share/doc, because minimal
# installations omit that directory, and error messages refer to the manual.
mkdir "$source/manual"
cp --recursive --parents README.md CONTRIBUTING.md docs deploy proto/proto "$source/manual"
rm --recursive "$source"/manual/deploy/{debian,needrestart.conf}
cat >"$source/debian/changelog" <<END
holdfast ($version) unstable; urgency=medium

  * Package this revision of the source tree. Its Git history lists the changes.

 -- $(sed --quiet 's/^Maintainer: //p' deploy/debian/control)  $(git show --no-patch --format=%cD 2>/dev/null || date --rfc-email)
END

if ! (cd "$source" && debian/rules binary) >"$work/log" 2>&1; then
    cat "$work/log" >&2
    exit 1
fi
mkdir --parents "$(dirname "$package")"
mv "$work"/holdfast_*.deb "$package"
echo "package: $package"
