#!/usr/bin/env bash
# Runs the contents of the archives with the oldest C libraries that they claim, and those for the other processor under
# qemu-user. Requires micromamba, and Linux 6.7, where a user namespace has a binfmt_misc of its own.
# `make test-platforms` runs it.
#
#   packaging/test/platforms.sh BINARIES
#
# BINARIES has a directory for each platform.
set -euo pipefail
[[ $# -eq 1 ]] || { echo "usage: $0 BINARIES" >&2; exit 2; }
binaries=$(realpath "$1")
cd "$(dirname "$0")/../.."
# shellcheck source=packaging/platforms.sh
source packaging/platforms.sh
native=$(dpkg --print-architecture)
platforms=({amd64,arm64}-{glibc,musl})
# The first member creates the group, so each architecture admits one of the other.
members=([1]=amd64-glibc [2]=arm64-glibc [3]=amd64-glibc)
module=/opt/libkeyraft_pkcs11.so

# create_root NAME PLATFORM GLIBC PACKAGE: a root with only a C library, and with the package's archive in /opt.
create_root() {
    local root=$work/$1 platform=$2 glibc=$3 cpu cache
    cpu=$(cpu_of "$platform")
    mkdir -p "$root"/{dev,etc,opt,proc,tmp}
    if [[ $platform == *-musl ]]; then
        cache=$tools/libc/$platform
        mkdir -p "$tools/libc"
        [[ -e $cache/lib/ld-musl-$cpu.so.1 ]] ||
            mmdebstrap --quiet --variant=extract --skip=check/qemu,check/empty --arch="${platform%-*}" --include=musl bookworm "$cache"
        install -D "$cache/lib/ld-musl-$cpu.so.1" -t "$root/lib"
    else
        cache=$tools/libc/$platform-$glibc
        [[ -d $cache/$cpu-conda-linux-gnu ]] || micromamba create --quiet --yes --no-deps --prefix "$cache" \
            --override-channels --channel conda-forge "sysroot_linux-${cpu#x86_}=$glibc"
        cp -a "$cache/$cpu-conda-linux-gnu"/sysroot/lib{,64} "$root"
        test -f "$root/lib64/libc-$glibc.so"
        # glibc loads it to cancel a thread.
        if [[ $platform == "$native"-* ]]; then
            [[ -e $tools/libc/libgcc/lib/libgcc_s.so.1 ]] || micromamba create --quiet --yes --no-deps \
                --prefix "$tools/libc/libgcc" --override-channels --channel conda-forge libgcc=14
            cp "$tools/libc/libgcc/lib/libgcc_s.so.1" "$root/lib64"
        fi
    fi
    echo '127.0.0.1 localhost' >"$root/etc/hosts"
    tar --extract --strip-components 1 --directory "$root/opt" --file "$(find "$work/packages" -name "$4-$version-$platform.tar.gz")"
}

# What needs the network comes first. The rest runs in namespaces, so that its processes and mounts end with it.
if [[ $$ -ne 1 ]]; then
    for platform in "${platforms[@]}"; do [[ -d $binaries/$platform ]] || fail "$binaries has no directory $platform"; done
    work=$(mktemp -d)
    trap 'rm -rf --one-file-system "$work"' EXIT
    packaging/build-packages.sh "$binaries" "$work/packages" >/dev/null
    for number in "${!members[@]}"; do create_root "m$number" "${members[number]}" "$program_glibc" keyraft; done
    for platform in "${platforms[@]}"; do
        create_root "$platform" "$platform" "$module_glibc" keyraft-pkcs11
        libc=${platform#*-}
        ZIG_GLOBAL_CACHE_DIR=$target/cross/zig ZIG_LOCAL_CACHE_DIR=$work/zig "$tools/packaging/bin/python-zig" cc -O2 -dynamic \
            -target "$(cpu_of "$platform")-linux-${libc/glibc/gnu.$module_glibc}" -DWITHOUT_MALLINFO2 \
            tests/tests/clients/host.c -o "$work/$platform/opt/host"
    done
    work=$work unshare --map-root-user --mount --net --pid --fork --kill-child --mount-proc \
        packaging/test/platforms.sh "$binaries" </dev/null
    exit
fi

print_logs() { tail --verbose -n 20 "$work"/*/log; }
# shellcheck source=packaging/test/steps.sh
source packaging/test/steps.sh

# Replaces this shell with a program in a root, as an ordinary user.
exec_in() {
    exec env -i KEYRAFT_DEBUG=1 unshare --map-user 7400 --map-group 7400 --root "$work/$1" "${@:2}"
}

keyraft() {
    (exec_in "m$1" /opt/keyraft --timeout 2m "${@:2}")
}

packages_have_their_platform() {
    local arch cpu name dir
    local -A oldest=([keyraft]=$program_glibc [keyraft-pkcs11]=$module_glibc)
    for arch in amd64 arm64; do
        dir=$work/packages/${arch#"$native"} cpu=$(cpu_of "$arch-glibc")
        for name in "${!oldest[@]}"; do
            prints "Architecture: $arch.Depends: libc6 .>= ${oldest[$name]}" dpkg-deb --field "$dir/$name"_*.deb Architecture Depends
            prints "^$cpu .*glibc >= ${oldest[$name]}" rpm --dbpath "$work/rpmdb" --query --package \
                --queryformat '%{ARCH} [%{REQUIRENEVRS} ]' "$dir/$name-$version"-*.rpm
            dpkg-deb --extract "$dir/$name"_*.deb "$work/deb"
            rpm2archive - <"$dir/$name-$version-1.$cpu.rpm" | tar --extract --gzip --one-top-level=rpm --directory "$work"
        done
        # So what runs below is also what the packages contain.
        diff --from-file "$work/$arch-glibc$module" "$work"/{"deb/usr/lib/$cpu-linux-gnu",rpm/usr/lib64}/pkcs11/libkeyraft_pkcs11.so
        tar --extract --to-stdout --file "$dir/keyraft-$version-$arch-glibc.tar.gz" "keyraft-$version-$arch-glibc/keyraft" >"$work/program"
        diff --from-file "$work/program" "$work"/{deb,rpm}/usr/bin/keyraft
    done
}

# Zig drops some options of the linker without an error. pkcs11/build.rs explains these.
modules_have_their_link_options() {
    for platform in "${platforms[@]}"; do
        prints 'SYMBOLIC.*NODELETE.*UND __wrap_sdallocx' readelf --wide --dynamic --dyn-syms "$work/$platform$module"
    done
}

prepare_namespaces() {
    local root emulated=aarch64
    [[ $native == amd64 ]] || emulated=x86_64
    ip link set lo up
    # A member starts its own program again, so the kernel has to know the emulator.
    mount --mkdir -t binfmt_misc none "$work/binfmt" || fail "this test needs Linux 6.7 or later, with binfmt_misc"
    cat "/usr/lib/binfmt.d/qemu-$emulated.conf" >"$work/binfmt/register"
    for root in m{1..3} "${platforms[@]}"; do
        mount --rbind /dev "$work/$root/dev"
        mount --rbind /proc "$work/$root/proc"
    done
}

# start NUMBER OPTION...
start() {
    # An emulated primary misses the default election timeout of 150 ms.
    exec_in "m$1" /opt/keyraft --timeout 2m setup --serve --name "host$1" --advertise "localhost:740$1" "${@:2}" \
        --heartbeat-ms 300 --election-min-ms 1500 --election-max-ms 3000 >"$work/m$1/log" 2>&1 &
    pids[$1]=$!
}

wait_for_all() {
    eventually prints '^OK: 3 of 3' keyraft "$1" status
}

architectures_form_one_group() {
    start 1 --new-group --no-recovery-key
    for number in 1 2 3; do
        eventually prints 'is set up as.*KR1702' cat "$work/m$number/log"
        ((number < 3)) || break
        (umask 077 && keyraft "$number" invite --with-secrets >"$work/m$((number + 1))/invitation")
        start $((number + 1)) --join /invitation
    done
    wait_for_all 1
}

# The primary is on each architecture once. Both sign with its keys, and verify what the other has signed.
keys_work_on_both_architectures() {
    local primary type key
    for primary in 1 2; do
        ((primary == 1)) || keyraft 1 step-down --to "m$primary"
        eventually prints "^OK: 3 of 3.*the primary is m$primary" keyraft "$primary" status
        for type in ec:p384 rsa:2048 ed25519 ml-dsa:65; do
            key=${type%:*}-$primary
            keyraft "$primary" key create "$type" --label "$key"
            for number in 1 2; do
                keyraft 1 key sign "$key" --at "m$number" <LICENSE >"$work/m1/signature"
                keyraft 1 key verify "$key" --at "m$((3 - number))" --signature /signature <LICENSE
            done
            keyraft 1 key delete "$key" --yes
        done
    done
}

add_clients() {
    keyraft 1 key create ec:p256 --label web
    keyraft 1 key show web --pem >"$work/web.pem"
    pin=$(cat "$work/m1/etc/keyraft/user-pin")
    for platform in "${platforms[@]}"; do
        keyraft 1 client add "$platform" --out /client
        mv "$work/m1/client" "$work/$platform/etc/keyraft"
    done
}

# Each application signs a new hash in the session that it has had from its start.
sign_everywhere() {
    local signature
    for platform in "${platforms[@]}"; do
        head --bytes 32 /dev/urandom | tee "$work/hash" >&"${requests[$platform]}"
        read -r -t 120 -u "${answers[$platform]}" signature
        [[ $signature =~ ^[0-9a-f]{128}$ ]] || fail "$platform: $signature"
        printf 'asn1=SEQUENCE:s\n[s]\nr=INTEGER:0x%s\ns=INTEGER:0x%s\n' "${signature:0:64}" "${signature:64}" |
            openssl asn1parse -genconf /dev/stdin -noout -out "$work/signature"
        openssl pkeyutl -verify -pubin -inkey "$work/web.pem" -in "$work/hash" -sigfile "$work/signature"
    done
}

# Each member is the only survivor once, so every module has to change to every member.
modules_sign_through_failovers() {
    local -A requests answers
    local survivor request answer
    for platform in "${platforms[@]}"; do
        mkfifo "$work/$platform"/{in,out}
        exec_in "$platform" /opt/host "$module" "$pin" sign-input <"$work/$platform/in" >"$work/$platform/out" 2>"$work/$platform/log" &
        exec {request}>"$work/$platform/in" {answer}<"$work/$platform/out"
        requests[$platform]=$request answers[$platform]=$answer
    done
    sign_everywhere
    for survivor in 1 2 3; do
        local others=($((survivor % 3 + 1)) $(((survivor + 1) % 3 + 1)))
        for number in "${others[@]}"; do
            # shellcheck disable=SC2046 # the words are process ids
            kill -KILL "${pids[number]}" $(pgrep --parent "${pids[number]}")
            sign_everywhere
            refuses 7 . keyraft "$number" status
        done
        for number in "${others[@]}"; do start "$number"; done
        for number in 1 2 3; do wait_for_all "$number"; done
    done
}

modules_respect_their_host() {
    local check checks
    for platform in "${platforms[@]}"; do
        checks=(descriptors standard-streams stack fork)
        # The emulator has threads and signals of its own.
        [[ $platform != "$native"-* ]] || checks+=(threads cancellation signals)
        for check in "${checks[@]}"; do
            echo "$platform: $check"
            # Two checks want a process to kill.
            sleep infinity &
            (exec_in "$platform" /opt/host "$module" "$pin" "$check" $!)
        done
    done
}

step packages_have_their_platform
step modules_have_their_link_options
step prepare_namespaces
step architectures_form_one_group
step keys_work_on_both_architectures
step add_clients
step modules_sign_through_failovers
step modules_respect_their_host
