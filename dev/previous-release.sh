#!/usr/bin/env bash
# Builds the release with the given commit, and prints the directory of its source code. Its program and module are in
# target/debug there, and its packages in target/packages.
set -euo pipefail
cd "$(dirname "$0")/.."

commit=${1:?usage: dev/previous-release.sh COMMIT}
dev/deps.sh git
git cat-file -e "$commit^{commit}" || { echo "commit $commit is missing: run 'git fetch --unshallow'" >&2; exit 1; }

source=$(realpath -m "${CARGO_TARGET_DIR:-target}/releases/$commit")
if [[ ! -d "$source" ]]; then
    rm -rf "$source.new" && mkdir -p "$source.new"
    git archive "$commit" | tar --extract --directory "$source.new"
    mv "$source.new" "$source"
fi
env -u CARGO_TARGET_DIR make --directory "$source" build packages BINARIES=target/debug >&2
echo "$source"
