#!/usr/bin/env bash
# Installs the clients of the HTTP port that Debian lacks, from conda-forge, in the target directory.
set -euo pipefail
cd "$(dirname "$0")/.."

prefix=$(realpath -m "${CARGO_TARGET_DIR:-target}/tools/http")
packages=(go-sops=3.13.1 cosign=3.0.4 opentofu=1.11.5)

[[ -f $prefix/installed && $(<"$prefix/installed") == "${packages[*]}" ]] && exit
if ! command -v micromamba >/dev/null; then
    echo "sops, cosign and OpenTofu come from conda-forge: install micromamba." >&2
    exit 1
fi
echo "installing ${packages[*]} into $prefix" >&2
rm -rf "$prefix"
micromamba create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge "${packages[@]}" >&2
echo "${packages[*]}" >"$prefix/installed"
