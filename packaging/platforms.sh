# shellcheck shell=bash disable=SC2034
# What the scripts for packages share. They source it in the root of the repository.

target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
tools=$target/tools
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
# The oldest versions that docs/reference/setup.md promises.
module_glibc=2.17
program_glibc=2.28

fail() {
    echo "$*" >&2
    exit 1
}

triple_of() {
    case $1 in
        amd64-glibc) echo x86_64-unknown-linux-gnu ;;
        arm64-glibc) echo aarch64-unknown-linux-gnu ;;
        amd64-musl) echo x86_64-unknown-linux-musl ;;
        arm64-musl) echo aarch64-unknown-linux-musl ;;
        *) fail "unknown platform '$1': choose from amd64-glibc, arm64-glibc, amd64-musl and arm64-musl" ;;
    esac
}

# The processor of a platform, as RPM and the GNU tools call it.
cpu_of() {
    triple_of "$1" | cut -d - -f 1
}

# strip_binary PLATFORM FILE OUT OPTION...: writes the binary as it is shipped.
strip_binary() {
    "$(cpu_of "$1")-linux-gnu-strip" --strip-unneeded --remove-section .comment "${@:4}" -o "$3" "$2"
}

# The newest version of glibc of which this file needs a symbol, or the second argument if that is newer.
needed_glibc() {
    { readelf --version-info "$1" | grep -oP 'Name: GLIBC_\K[0-9.]+' && echo "$2"; } | sort --version-sort | tail -n 1
}
