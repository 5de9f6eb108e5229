#!/usr/bin/env bash
# Unpacks packages of a Debian suite into a directory, without installing them. It has package lists of its own, so that
# this machine's apt never sees the other suite.
# Usage: debian-packages.sh SUITE DIRECTORY PACKAGE...
set -euo pipefail

suite=$1
directory=$2
shift 2
work=$(mktemp --directory --tmpdir=/var/tmp holdfast-packages-XXXXXX)
trap 'rm -rf "$work"' EXIT

keyring=/usr/share/keyrings/debian-archive-keyring.gpg
[[ -f $keyring ]] || DEBIAN_FRONTEND=noninteractive apt-get install --quiet --yes debian-archive-keyring >/dev/null
echo "deb [signed-by=$keyring] http://deb.debian.org/debian $suite main" >"$work/sources.list"
mkdir --parents "$work/lists/partial"
apt=(apt-get --quiet -o "Dir::Etc::SourceList=$work/sources.list" -o Dir::Etc::SourceParts=- -o "Dir::State::Lists=$work/lists"
    -o "Dir::Cache=$work" -o Dir::State::Status=/dev/null -o APT::Sandbox::User=root)
if ! (cd "$work" && "${apt[@]}" update && "${apt[@]}" download "$@") &>"$work/log"; then
    echo "cannot download $* from Debian's $suite: $(tail -n 5 "$work/log")" >&2
    exit 1
fi
for package in "$work"/*.deb; do
    dpkg --extract "$package" "$directory"
done
