#!/usr/bin/env bash
# Builds the last commit as Cargo does for users of a git URL, without .cargo/config.toml: a program that depends on the
# library and on the current crate `openssl`, and the installed program. Both are debug builds, which have overflow checks.
# Each then runs a member through a power failure. A third program has a member without the embedded token.
# The library's examples are built with the first program, and dev/examples.sh and dev/service.sh run them.
# Requires root.
set -euo pipefail
cd "$(dirname "$0")/.."
[[ $(id -u) -eq 0 ]] || { echo "dev/outside.sh: run this as root" >&2; exit 1; }

wait_seconds=90
# shellcheck source=dev/wait.sh
source dev/wait.sh
checkout=$PWD
commit=$(git rev-parse HEAD)
CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}/outside-build")
export CARGO_TARGET_DIR CARGO_PROFILE_DEV_DEBUG=false
# Cargo would find the configuration from any directory inside the checkout.
work=$(mktemp -d /tmp/keyraft-outside.XXXXXX)
cd "$work"
member=

kill_member() {
    [[ -n "$member" ]] || return 0
    kill -KILL -- "-$member" 2>/dev/null || true
    wait "$member" 2>/dev/null || true
    member=
}

clean_up() {
    kill_member
    for mounted in "$work"/*/disk/data/token "$work"/*/disk; do
        if mountpoint --quiet "$mounted"; then umount --lazy "$mounted"; fi
    done
    rm -rf --one-file-system "$work"
}
trap clean_up EXIT

fail() {
    echo "dev/outside.sh: $PWD: $*" >&2
    cat log >&2
    exit 1
}

build() {
    local url=file://$checkout
    # `cargo install` would take what it has compiled from another commit for this one.
    rm -rf "$CARGO_TARGET_DIR"/debug/.fingerprint/keyraft-*
    cargo install --git "$url" --rev "$commit" --locked keyraft-node --debug --root installed

    mkdir -p program/src/bin
    cp "$checkout"/engine/keyraft/examples/{admin,certificate_authority,envelope,jwt_service,kv,service,tls_server}.rs program/src/bin
    cp "$checkout"/tests/examples/outside_member.rs program/src/main.rs
    # The versions that the project tests, so that only those of OpenSSL depend on the day.
    cp "$checkout"/Cargo.lock program
    cat >program/Cargo.toml <<END
[package]
name = "outside-member"
edition = "2024"

# As the recipe for Rust advises.
[profile.dev.package]
argon2 = { opt-level = 2 }
blake2 = { opt-level = 2 }

[dependencies]
keyraft = { git = "$url", rev = "$commit" }
aws-lc-rs = { version = "1", default-features = false }
axum = { version = "0.8", default-features = false, features = ["http1", "tokio"] }
data-encoding = "2"
libc = "0.2"
serde = { version = "1", features = ["derive"] }
serde_json = "1"
tokio = { version = "1", features = ["io-util", "macros", "net", "rt-multi-thread", "signal", "time"] }
tokio-rustls = { version = "0.26", default-features = false }
tracing-subscriber = "0.3"
END
    # Like its author, this asks for the newest version, so the build fails if keyraft excludes that.
    local newest
    newest=$(cargo info --quiet openssl | sed -n 's/^version: \([0-9.]*\).*/\1/p')
    echo "openssl = \"$newest\"" >>program/Cargo.toml
    # bindgen 0.73 accepts a locked prettyplease 0.2 beside syn 3, and then does not compile.
    (cd program && cargo update openssl openssl-sys prettyplease && cargo build)
}

check_hsm_member() {
    mkdir -p hsm/src hsm/tokens
    cp "$checkout"/tests/examples/outside_hsm_member.rs hsm/src/main.rs
    cp "$checkout"/Cargo.lock hsm
    cat >hsm/Cargo.toml <<END
[package]
name = "outside-hsm-member"
edition = "2024"

[dependencies]
keyraft = { git = "file://$checkout", rev = "$commit", default-features = false, features = ["hsm-member"] }
tokio = { version = "1", features = ["macros", "rt-multi-thread"] }
END
    echo "directories.tokendir = $work/hsm/tokens" >hsm/softhsm2.conf
    (
        cd hsm
        export SOFTHSM2_CONF=$PWD/softhsm2.conf
        softhsm2-util --init-token --free --label outside --pin 1234-token --so-pin 5678-token >/dev/null
        cargo run -- "$PWD/data" "$address" /usr/lib/softhsm/libsofthsm2.so
    )
}

keyraft() {
    "$work/installed/bin/keyraft" --socket disk/data/keyraft.sock "$@"
}

check_processes() {
    kill -0 "$member" 2>/dev/null || fail "the member has ended"
}

# Runs the member in a process group of its own, and waits until it serves.
start_member() {
    setsid "$@" >>log 2>&1 &
    member=$!
    wait_until keyraft status
}

# The file system writes only what is synced, unless it runs for ten minutes.
mount_image() {
    mount -o loop,commit=600 "$1" "$2"
}

new_disk() {
    truncate --size 128M "$1"
    mkfs.ext4 -q -F "$1"
    mkdir -p "$2"
    mount_image "$1" "$2"
}

# The arguments start the member in disk/data.
check_power_failure() {
    start_member "$@"
    kill_member
    # On a shared file system, every sync of the log would also write what the token has not synced.
    mv disk/data/token token
    new_disk token.img disk/data/token
    cp --archive token/. disk/data/token
    sync --file-system disk/data disk/data/token

    start_member "$@"
    echo "a document" >document
    for type in ec:p256 rsa:2048 ed25519 ml-dsa:44; do
        keyraft key create "$type" --label "${type%:*}" >/dev/null
        keyraft key sign "${type%:*}" --in document --out "${type%:*}.sig" >/dev/null
    done
    keyraft smk rotate --wait >/dev/null
    # The last write of the token follows the rotation. One that is interrupted rightly leaves a journal.
    wait_until grep --quiet "destroyed a retired generation" log

    # The images contain what has reached the devices, as after a power failure.
    kill_member
    cp --sparse=always disk.img disk.cut
    cp --sparse=always token.img token.cut
    umount --lazy disk
    mount_image disk.cut disk
    mount_image token.cut disk/data/token
    [[ ! -e disk/data/token/token.sql-journal ]] || fail "the token would roll back a write that it had acknowledged"

    start_member "$@"
    for signature in *.sig; do
        keyraft key verify "${signature%.sig}" --in document --signature "$signature" >/dev/null
        keyraft key sign "${signature%.sig}" --in document --out new-signature >/dev/null
    done
    kill_member
    echo "${PWD##*/}: all keys have survived a power failure"
}

enter() {
    mkdir "$work/$1" && cd "$work/$1"
    new_disk disk.img disk
    (umask 077 && echo "1234-token" >pin && echo "a secret that all members share" >secret)
}

# Below the ports of the other tests.
address=127.0.0.1:11740

build
"$checkout"/dev/examples.sh "$CARGO_TARGET_DIR/debug" installed/bin/keyraft
"$checkout"/dev/service.sh "$CARGO_TARGET_DIR/debug"
check_hsm_member
# OpenSSL fails if it reads this file.
printf 'config_diagnostics = 1\nopenssl_conf = missing\n' >openssl.cnf
export OPENSSL_CONF=$work/openssl.cnf

enter library
check_power_failure "$CARGO_TARGET_DIR/debug/outside-member" "$PWD/disk/data" "$address"

enter program-from-git
cat >keyraft.toml <<END
[member]
name = "a"
data = "disk/data"
listen = "$address"
[token]
module = "embedded"
pin_file = "pin"
[domain]
name = "outside"
secret_file = "secret"
END
program=("$work/installed/bin/keyraft" --config keyraft.toml)
"${program[@]}" init --no-recovery-key --label outside --create-token --token-so-pin-file secret >log 2>&1 || fail "init has failed"
check_power_failure "${program[@]}" serve
