#!/usr/bin/env bash
# Builds modules again, from a copy of the source and in an empty build directory, and compares them with those in BINARIES.
#
#   packaging/test/reproducible.sh PROFILE BINARIES PLATFORM...
set -euo pipefail
[[ $# -ge 3 ]] || { echo "usage: $0 PROFILE BINARIES PLATFORM..." >&2; exit 2; }
profile=$1
binaries=$(realpath "$2")
shift 2
cd "$(dirname "$0")/../.."
# shellcheck source=packaging/platforms.sh
source packaging/platforms.sh
work=$(mktemp -d /var/tmp/keyraft-reproducible.XXXXXX)
trap 'rm -rf "$work"' EXIT

mkdir "$work/source"
tar --create --exclude ./.git --exclude ./target --exclude-caches-all . | tar --extract --touch --directory "$work/source"
# The counts for profile-guided optimization are an input, like the source.
PGO=$(compgen -G "$binaries/*/keyraft.profdata" || echo no)
export PGO
CARGO_TARGET_DIR=$target BUILD_DIR=$work/build MODULE_ONLY=1 "$work/source/packaging/cross-build.sh" "$profile" "$work/out" "$@"
for platform; do
    strip_binary "$platform" "$binaries/$platform/libkeyraft_pkcs11.so" "$work/first"
    strip_binary "$platform" "$work/out/$platform/libkeyraft_pkcs11.so" "$work/second"
    cmp "$work"/{first,second}
    echo "two builds of the module for $platform are the same ... ok"
done
