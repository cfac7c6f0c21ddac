#!/usr/bin/env bash
# Installs pkcs11-check and Barbican in the target directory. They need a newer Python than Debian 12 has.
set -euo pipefail
cd "$(dirname "$0")/.."

tools=$(realpath -m "${CARGO_TARGET_DIR:-target}/tools")
packages=(pkcs11-check==0.2.3 pytest==9.2.0 barbican==23.0.0)

# Prints the name of a Python 3.12 or later that can create virtual environments.
find_python() {
    local python own="$tools/python3.12"
    for python in python3.12 python3.13 python3.14 python3 "$own/bin/python"; do
        if "$python" -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 12))' 2>/dev/null; then
            echo "$python"
            return
        fi
    done
    if ! command -v micromamba >/dev/null; then
        echo "pkcs11-check needs Python 3.12 or later with venv. Put it on PATH, or install micromamba, which can fetch it." >&2
        return 1
    fi
    echo "installing Python 3.12 into $own" >&2
    micromamba create --quiet --yes --prefix "$own" --override-channels --channel conda-forge python=3.12 >&2 || return
    echo "$own/bin/python"
}

pip=("$tools/conformance/bin/python" -m pip install --quiet --disable-pip-version-check --no-compile "${packages[@]}")
"${pip[@]}" --no-index >/dev/null 2>&1 && exit
python=$(find_python)
echo "installing ${packages[*]} into $tools/conformance" >&2
"$python" -m venv --clear "$tools/conformance"
"${pip[@]}"
