#!/usr/bin/env bash
# Runs tests in a Debian unstable system with tokens that Debian 12 lacks, or that must not be installed on a machine in use:
# openCryptoki has fixed paths, and tpm2-pkcs11 makes every user of p11-kit look for a TPM. Requires root and mmdebstrap.
#
#   dev/tokens.sh test [FILTER...]    the tests in tests/tests/tokens that need this system
#   dev/tokens.sh run COMMAND...      any command
#
# KEYRAFT_TOKENS_ROOT is where the system is created once. Remove it to get newer packages. It sees the current directory,
# the target directory, and the directory in KEYRAFT_TOKENS_SHARE.
set -euo pipefail
# Daemons in the system run as other users.
umask 022
script=$(realpath "$0")
project=${script%/dev/*}
target=$(cd "$project" && realpath -m "${CARGO_TARGET_DIR:-target}")
root=$(realpath -m "${KEYRAFT_TOKENS_ROOT:-$target/tokens-root}")

create() {
    [[ -d "$root" ]] && return
    local packages=iproute2,openssl,opensc,softhsm2,libnss3-tools,opencryptoki,p11-kit,p11-kit-modules
    packages+=,swtpm,tpm2-tools,libtss2-tcti-swtpm0t64,libtpm2-pkcs11-1,libtpm2-pkcs11-tools
    echo "creating a Debian system in $root" >&2
    rm -rf --one-file-system "$root.new"
    # As this machine's apt does, whose mirror may be a snapshot.
    local check_expiry=true
    eval "$(apt-config shell check_expiry Acquire::Check-Valid-Until/b)"
    # p11-kit-proxy loads every module that is registered.
    mmdebstrap --quiet --variant=essential --include="$packages" --dpkgopt=force-unsafe-io \
        --dpkgopt='path-exclude=/usr/share/p11-kit/modules/*' --dpkgopt='path-include=/usr/share/p11-kit/modules/softhsm2.module' \
        --aptopt="Acquire::Check-Valid-Until \"$check_expiry\"" unstable "$root.new"
    mv "$root.new" "$root"
}

# Runs in the new namespaces. Nothing that a token stores outlasts them, and the machine's devices and network are absent.
enter() {
    local path slot
    mount --bind "$root" "$root"
    mount -t proc proc "$root/proc"
    for path in /dev /dev/shm /run /run/lock /tmp /var/lib/opencryptoki; do
        mount --mkdir -t tmpfs tmpfs "$root$path"
    done
    for path in /dev/{null,zero,random,urandom}; do touch "$root$path" && mount --bind "$path" "$root$path"; done
    ln -s /proc/self/fd "$root/dev/fd"
    for path in "${KEYRAFT_TOKENS_SHARE:-}" "$PWD" "$target"; do
        if [[ -d "$path" && "$path" != / ]]; then mount --mkdir --bind "$path" "$root$path"; fi
    done
    chroot "$root" ip link set lo up

    # Twelve blank soft tokens of openCryptoki.
    {
        echo "version opencryptoki-3.25"
        for slot in {0..11}; do
            printf 'slot %s\n{\nstdll = libpkcs11_sw.so\ntokname = token%s\ntokversion = 3.12\n}\n' "$slot" "$slot"
        done
    } >"$root/run/opencryptoki.conf"
    mount --bind "$root/run/opencryptoki.conf" "$root/etc/opencryptoki/opencryptoki.conf"
    chroot "$root" install -d -g pkcs11 -m 770 /run/lock/opencryptoki /var/lib/opencryptoki/{,token{0..11}{,/TOK_OBJ}}
    chroot "$root" install -d -o pkcsslotd -g pkcs11 -m 710 /run/opencryptoki
    chroot "$root" pkcsslotd </dev/null >&2

    local variables=(HOME=/tmp PATH=/usr/sbin:/usr/bin KEYRAFT_IN_TOKENS_ROOT=1) name
    for name in "${!KEYRAFT_@}" "${!RUST_@}"; do variables+=("$name=${!name}"); done
    # This shell stays, as the first process, which collects orphans.
    chroot "$root" env -i --chdir="$PWD" "${variables[@]}" "$@"
}

run() {
    create
    unshare --mount --net --ipc --pid --fork --kill-child "$script" enter "$@"
}

[[ $(id -u) -eq 0 ]] || { echo "dev/tokens.sh: run this as root" >&2; exit 1; }
case "${1:-}:$$" in
    test:*)
        cd "$project"
        # Tests start programs of other packages, so everything is built.
        tests=$(cargo test --workspace --no-run --message-format json-render-diagnostics |
            sed -n 's|.*"executable":"\([^"]*/deps/tokens-[^"]*\)".*|\1|p')
        if [[ $# -eq 1 ]]; then set -- test unstable:: tpm::; fi
        run "$tests" --include-ignored "${@:2}"
        ;;
    run:*) run "${@:2}" ;;
    enter:1) enter "${@:2}" ;;
    *) echo "usage: dev/tokens.sh test [FILTER...] | run COMMAND..." >&2; exit 2 ;;
esac
