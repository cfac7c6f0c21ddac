#!/usr/bin/env bash
# Tests the Helm chart and the KMS plugin with a real control plane. `make test-kubernetes` runs it. Requires root.
#
#   BINARIES=DIR dev/kubernetes.sh [ARGUMENTS OF PYTEST]
#
# DIR has the program and the module. The logs stay in target/tmp/kubernetes.
set -euo pipefail
binaries=$(realpath "${BINARIES:?name the directory of the program and the module, or run: make test-kubernetes}")
cd "$(dirname "$0")/.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
[[ $(id -u) -eq 0 ]] || { echo "These tests create namespaces and mounts: run them as root." >&2; exit 1; }

# install_tools DIR PACKAGE...
install_tools() {
    local prefix=$target/tools/$1
    shift
    [[ -f $prefix/installed && $(<"$prefix/installed") == "$*" ]] && return
    command -v micromamba >/dev/null || { echo "Debian lacks $*: install micromamba, which can fetch them." >&2; exit 1; }
    echo "installing $* into $prefix" >&2
    rm -rf "$prefix"
    micromamba create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge "$@" >&2
    echo "$*" >"$prefix/installed"
}

helm=${HELM_VERSION:-4.2.0}
install_tools kubernetes kubernetes-server=1.34.3 kubernetes-client=1.34.3 etcd=3.4.16
install_tools "helm-$helm" "kubernetes-helm=$helm"

# In these namespaces, the tests cannot reach a real cluster, and no process, mount or link outlives them.
mkdir -p "$target/tmp"
exec unshare --net --mount --pid --mount-proc --kill-child \
    env -i LANG=C.UTF-8 BINARIES="$binaries" \
    PATH="$binaries:$target/tools/helm-$helm/bin:$target/tools/kubernetes/bin:/usr/sbin:/usr/bin" \
    /usr/bin/python3 -B -m pytest -p no:cacheprovider --verbose --exitfirst --tb=short --basetemp "$target/tmp/kubernetes" \
    tests/kubernetes "$@"
