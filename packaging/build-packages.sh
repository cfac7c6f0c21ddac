#!/usr/bin/env bash
# Builds the Debian packages, and their debug symbols as .ddeb files. `make packages` runs it.
#
#   packaging/build-packages.sh BINARIES OUT [OPTION OF CARGO-DEB]...
#
# BINARIES has the program and the module. The packages of an earlier build in OUT are deleted.
set -euo pipefail
[[ $# -ge 2 ]] || { echo "usage: $0 BINARIES OUT [OPTION OF CARGO-DEB]..." >&2; exit 2; }
binaries=$(realpath "$1")
out=$(realpath --canonicalize-missing "$2")
shift 2
cd "$(dirname "$0")/.."
cargo_deb=$(realpath "${CARGO_TARGET_DIR:-target}/tools/bin/cargo-deb")

mkdir -p "$out"
rm -f "$out"/keyraft*.deb "$out"/keyraft*.ddeb
# cargo-deb takes what was built from the directory `release` of the target directory, so it gets one of its own.
stage=$(mktemp -d "$out/stage.XXXXXX")
trap 'rm -rf "$stage"' EXIT
built=$stage/release
mkdir "$built"
cp "$binaries/keyraft" "$built"
# cargo-deb's option --multiarch would also move the debug symbols, to a directory where gdb does not look.
install -D --target-directory "$built/lib/$(dpkg-architecture --query DEB_HOST_MULTIARCH)/pkcs11" "$binaries/libkeyraft_pkcs11.so"
"$built/keyraft" config example >"$built/keyraft.toml"
"$built/keyraft" manuals "$built/manuals"
gzip -9n "$built"/manuals/*.1
gzip -9n <CHANGELOG.md >"$built/changelog.gz"
# The module's package does not have the other pages, so its links lead to those of the package keyraft.
sed -E 's|\]\(([^#)])|](../keyraft/docs/reference/\1|g' docs/reference/pkcs11.md >"$built/FEATURES.md"

export CARGO_TARGET_DIR=$stage
"$cargo_deb" --no-build --dbgsym --output "$out/" --package keyraft-node "$@"
"$cargo_deb" --no-build --dbgsym --output "$out/" --package keyraft-pkcs11 "$@"
