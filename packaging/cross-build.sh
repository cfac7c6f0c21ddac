#!/usr/bin/env bash
# Builds the module and the program for other C libraries and processors, with Zig as C compiler and linker.
#
#   packaging/cross-build.sh PROFILE OUT PLATFORM...
#
# A platform is amd64-glibc, arm64-glibc, amd64-musl or arm64-musl. OUT/PLATFORM gets the module, and for glibc also the
# program, unless MODULE_ONLY is set. BUILD_DIR replaces target/cross.
#
# A release for this machine's platform is optimized with the counts from a run of train.py, which OUT/PLATFORM gets as
# keyraft.profdata. PGO=FILE uses such a file instead of a new run, and PGO=no uses none. LTO=thin replaces the
# link-time optimization of the whole program with the faster kind.
set -euo pipefail
[[ $# -ge 3 ]] || { echo "usage: $0 PROFILE OUT PLATFORM..." >&2; exit 2; }
profile=$1
out=$(realpath --canonicalize-missing "$2")
shift 2
pgo=${PGO:-train}
[[ $pgo == train || $pgo == no ]] || pgo=$(realpath --canonicalize-existing "$pgo")
cd -P "$(dirname "$0")/.."
# shellcheck source=packaging/platforms.sh
source packaging/platforms.sh
build=$(realpath --canonicalize-missing "${BUILD_DIR:-$target/cross}")
triples=()
for platform; do triples+=("$(triple_of "$platform")"); done

has_std() {
    local triple
    for triple; do [[ -d $(rustc --print target-libdir --target "$triple") ]] || return; done
}

# Without rustup's targets, the standard library is compiled too. conda-forge has its source.
choose_toolchain() {
    local release
    release=$(rustc --version | cut -d ' ' -f 2)
    # Inside the workspace, Cargo would give the library's source relative paths, which get into the binaries.
    local rust=${CARGO_HOME:-$HOME/.cargo}/keyraft-rust-$release
    # Once chosen, it stays: another toolchain would give other bytes.
    if [[ ! -x $rust/bin/cargo ]]; then
        if has_std "${triples[@]}" || rustup target add "${triples[@]}"; then return; fi
        command -v micromamba >/dev/null || fail "Rust lacks one of ${triples[*]}, which needs rustup or micromamba." \
            "'make packages' needs neither."
        micromamba create --quiet --yes --prefix "$rust" --override-channels --channel conda-forge --no-deps \
            {rust,rust-src,"rust-std-$(rustc --print host-tuple)"}="$release"
    fi
    PATH=$rust/bin:$PATH
    export RUSTC_BOOTSTRAP=1
}
choose_toolchain

# No path of this machine may get into the binaries. Cargo would hash the wrapper's path into the names of symbols.
export RUSTC_WORKSPACE_WRAPPER='' CARGO_INCREMENTAL=0 CFLAGS=''
export CARGO_PROFILE_RELEASE_LTO=${LTO:-fat}
# A module must use the musl of the program that loads it.
export RUSTFLAGS='-C target-feature=-crt-static'
# glibc 2.17 has no getrandom(). The crate would keep /dev/urandom open instead, and after the application has closed that
# descriptor, take its random bytes from whichever file got the number.
RUSTFLAGS+=' --cfg getrandom_backend="linux_raw"'
for map in "$PWD=/keyraft" "${CARGO_HOME:-$HOME/.cargo}=/cargo" "$tools=/tools" "$(rustc --print sysroot)=/rust" "$build=/build"; do
    RUSTFLAGS+=" --remap-path-prefix=$map"
    CFLAGS+=" -ffile-prefix-map=$map"
done
export CARGO_ZIGBUILD_CACHE_DIR=$build/zig ZIG_GLOBAL_CACHE_DIR=$build/zig ZIG_LOCAL_CACHE_DIR=$build/zig
# Otherwise Python is started for each C file.
zig=("$tools"/packaging/lib/python*/site-packages/ziglang/zig)
export CARGO_ZIGBUILD_ZIG_PATH=${zig[0]} CARGO_ZIGBUILD_PYTHON_PATH=/nonexistent

# The linker's build id covers the debug information, where Zig's own libraries have paths of this machine.
set_build_id() {
    local platform=$1 file=$2 section=.note.gnu.build-id hash
    strip_binary "$platform" "$file" "$build/stripped" --remove-section $section
    hash=$(sha1sum <"$build/stripped")
    perl -e 'print pack "V3 Z4 H40", 4, 20, 3, "GNU", @ARGV' "$hash" >"$build/note"
    "$(cpu_of "$platform")-linux-gnu-objcopy" --update-section "$section=$build/note" "$file"
}

# Zig names headers below the working directory by relative paths, which bindgen would look for in a crate's directory.
cd packaging

# compile PLATFORM FILE CARGO_OPTION... -- RUSTC_OPTION...
compile() {
    local platform=$1 file=$2 triple
    shift 2
    triple=$(triple_of "$platform")
    has_std "$triple" || set -- -Zbuild-std "$@"
    # The program is linked with the module's glibc too, or each build would discard the dependencies of the other.
    "$tools/packaging/bin/cargo-zigbuild" rustc --locked --profile "$profile" --target-dir "$build" \
        --target "${triple/%gnu/gnu.$module_glibc}" "$@" -C strip=none -C link-arg=-Wl,--build-id=sha1
    install -D --target-directory "$out/$platform" "$build/$triple/${profile/#dev/debug}/$file"
    set_build_id "$platform" "$out/$platform/$file"
}

# compile_both PLATFORM RUSTC_OPTION...: the options are for the program's main.rs, and for its link-time optimization.
compile_both() {
    # Built alone, the module lacks the features that only the program needs, such as TLS 1.2. Cargo would leave out
    # link-time optimization if it also had to build the crate as a Rust library.
    compile "$1" libkeyraft_pkcs11.so --package keyraft-pkcs11 --lib --crate-type cdylib --
    [[ $1 == *-musl || -n ${MODULE_ONLY:-} ]] || compile "$1" keyraft --package keyraft-node --bin keyraft -- "${@:2}"
}

# train PLATFORM COUNTS: runs a build that counts its branches, unless the counts are from the same binaries and workload.
train() {
    local build=$build/counting
    local out=$build/out llvm merge inputs
    llvm=$(rustc --version --verbose | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
    merge=$(command -v "$(rustc --print target-libdir)/../bin/llvm-profdata" || command -v "llvm-profdata-$llvm") ||
        fail "llvm-profdata is missing: install llvm-$llvm, or run 'rustup component add llvm-tools'." \
            "PGO=no builds slower binaries without it."
    # The counters are placed before the link, so this build skips the slow optimization of the whole program. Only the
    # five small functions of main.rs then lose their counts, and LLVM warns of a hash mismatch for each.
    ZIG=${zig[0]} CARGO_ZIGBUILD_ZIG_PATH=$PWD/counting-zig.sh RUSTFLAGS="$RUSTFLAGS -C profile-generate" MODULE_ONLY='' \
        compile_both "$1" -C opt-level=0
    inputs=$(cat train.py "$out/$1"/* | sha256sum)
    [[ -f $2 && -f $2.inputs && $(<"$2.inputs") == "$inputs" ]] && return
    rm -rf "$build/raw"
    LLVM_PROFILE_FILE=$build/raw/%m.profraw "$tools/packaging/bin/python" train.py "$out/$1"
    "$merge" merge --output "$2" "$build"/raw/*.profraw
    echo "$inputs" >"$2.inputs"
}

for platform; do
    if [[ $profile != release || $pgo == no || $(triple_of "$platform") != "$(rustc --print host-tuple)" ]]; then
        compile_both "$platform"
        continue
    fi
    counts=$pgo
    if [[ $pgo == train ]]; then
        counts=$build/keyraft.profdata
        train "$platform" "$counts"
    fi
    RUSTFLAGS="$RUSTFLAGS -C profile-use=$counts" compile_both "$platform"
    [[ $counts -ef $out/$platform/keyraft.profdata ]] || cp "$counts" "$out/$platform/keyraft.profdata"
done
