#!/usr/bin/env bash
# Builds the files that docs/reference/setup.md lists. `make packages` runs it.
#
#   packaging/build-packages.sh BINARIES OUT
#
# BINARIES has the program and the module for this machine, or a directory for each platform, as cross-build.sh writes
# them. The packages of an earlier build in OUT are deleted.
set -euo pipefail
[[ $# -eq 2 ]] || { echo "usage: $0 BINARIES OUT" >&2; exit 2; }
binaries=$(realpath "$1")
out=$(realpath --canonicalize-missing "$2")
cd "$(dirname "$0")/.."
# shellcheck source=packaging/platforms.sh
source packaging/platforms.sh
native=$(dpkg --print-architecture)
umask 022
: "${SOURCE_DATE_EPOCH:=$(dpkg-parsechangelog --file packaging/debian/changelog --show-field Timestamp)}"
export SOURCE_DATE_EPOCH VERSION=$version

declare -A directories=(["$native-glibc"]=$binaries)
for dir in "$binaries"/{amd64,arm64}-{glibc,musl}; do
    if [[ -d $dir ]]; then directories[${dir##*/}]=$dir; fi
done
program=${directories[$native-glibc]}/keyraft
[[ -x $program ]] || fail "$binaries has no program keyraft for $native-glibc, which is needed to write the man pages"

mkdir -p "$out"
stage=$(mktemp -d "$out/stage.XXXXXX")
trap 'rm -rf "$stage"' EXIT

stage_common_files() {
    mkdir -p "$stage"/{doc/examples,debian}
    cp -r --no-preserve=mode packaging LICENSE "$stage"
    cp -r --no-preserve=mode --parents {README,CHANGELOG,CONTRIBUTING,SECURITY}.md docs tests/statements/*.md \
        benches/README.md tests/shim/profiles/README.md tests/tests/clients/conformance/failures.toml \
        {engine/kmip,jepsen-lite,packaging,pkcs11}/README.md tests/tests/tidy/*.md "$stage/doc"
    cp --no-preserve=mode packaging/debian/copyright "$stage/debian"
    gzip -9n <packaging/debian/changelog >"$stage/debian/changelog.Debian.gz"
    gzip -9n <CHANGELOG.md >"$stage/doc/changelog.gz"
    "$program" config example >"$stage/doc/examples/keyraft.toml"
    "$program" manuals "$stage/manuals"
    gzip -9n "$stage"/manuals/*.1
    # The module's package does not have the other pages, so its links lead to those of the package keyraft.
    sed -E 's|\]\(([^#)])|](../keyraft/docs/reference/\1|g' docs/reference/pkcs11.md >"$stage/FEATURES.md"
    chmod -R a+rX "$stage"/*
}

# nfpm DESCRIPTION FORMAT FILE
nfpm() {
    cat packaging/nfpm/{common,"$1"}.yaml >"$stage/nfpm.yaml"
    env --chdir "$stage" "$tools/packaging/bin/nfpm" package --packager "$2" --target "$dest/$3" >/dev/null
}

# build_archive NAME CRATE BINARY FILE...: also leaves the stripped binary in the stage.
build_archive() {
    local name=$1 crate=$2 binary=$3 base=$1-$version-$platform
    shift 2
    strip_binary "$platform" "${directories[$platform]}/$binary" "$stage/$binary"
    chmod 755 "$stage/$binary"
    tar --create --gzip --file "$dest/$base.tar.gz" --directory "$stage" --transform "s,^\(packaging/\)\?,$base/," \
        --sort name --mtime "@$SOURCE_DATE_EPOCH" --numeric-owner --owner 0 --group 0 LICENSE "$@"
    # The source of OpenSSL is a build dependency.
    cargo tree --locked --package "$crate" --target "$(triple_of "$platform")" --edges normal,build --prefix none \
        --color never --format '{p}|{l}' |
        jq --null-input --raw-input --arg name "$name" --from-file packaging/bill-of-materials.jq >"$dest/$base.cdx.json"
}

# build_packages NAME BINARY OLDEST_GLIBC
build_packages() {
    local file=${directories[$platform]}/$2
    local -x NAME=$1 MULTIARCH=$cpu-linux-gnu GLIBC BUILD_ID DEB_LIBGCC='' RPM_LIBGCC=''
    # Binaries from a plain `cargo build` need more than those from cross-build.sh.
    GLIBC=$(needed_glibc "$file" "$3")
    if [[ $(readelf --dynamic "$file") == *libgcc_s* ]]; then DEB_LIBGCC=libgcc-s1 RPM_LIBGCC=libgcc; fi
    nfpm "$NAME" deb "${NAME}_$version-1_$ARCH.deb"
    nfpm "$NAME" rpm "$NAME-$version-1.$cpu.rpm"
    BUILD_ID=$(LC_ALL=C readelf --notes "$file" | sed -n 's,.*Build ID: \(..\),\1/,p')
    [[ -n $BUILD_ID ]] || fail "$file has no build id, by which debuggers find its symbols: link it with --build-id"
    "$cpu-linux-gnu-objcopy" --only-keep-debug "$file" "$stage/symbols"
    nfpm dbgsym deb "$NAME-dbgsym_$version-1_$ARCH.ddeb"
}

stage_common_files
for platform in "${!directories[@]}"; do
    export ARCH=${platform%-*}
    cpu=$(cpu_of "$platform")
    # `apt install ./keyraft*.deb` must find only the packages of one architecture.
    dest=$stage/out/${ARCH#"$native"}
    mkdir -p "$dest"
    build_archive keyraft-pkcs11 keyraft-pkcs11 libkeyraft_pkcs11.so packaging/keyraft.module
    [[ $platform == *-glibc ]] || continue
    build_packages keyraft-pkcs11 libkeyraft_pkcs11.so "$module_glibc"
    build_archive keyraft keyraft-node keyraft doc manuals packaging/{keyraft.{service,sysusers,tmpfiles},keyraft-backup.{service,timer},monitoring}
    build_packages keyraft keyraft "$program_glibc"
done

cd "$stage/out"
find . -name 'keyraft*' -printf '%P\n' | LC_ALL=C sort | xargs sha256sum >SHA256SUMS
rm -f "$out"/{,amd64/,arm64/}keyraft*.{deb,ddeb,rpm,tar,tar.gz,cdx.json}
cp -rf --link . "$out"
while read -r _ file; do echo "$out/$file"; done <SHA256SUMS
