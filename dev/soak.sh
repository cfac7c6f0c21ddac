#!/usr/bin/env bash
# Runs the parts of `make soak` that the arguments name, or else all. They take hours, so a failure does not end the run.
set -euo pipefail
cd "$(dirname "$0")/.."

parts=(upgrade inputs crashes faults cloning sites scenarios seeds modes keys large)
target=${CARGO_TARGET_DIR:-target}
failures=$(mktemp)
trap 'rm "$failures"' EXIT

step() {
    local start=$SECONDS result=passed
    "$@" </dev/null || { result=FAILED && echo "$*" >>"$failures"; }
    echo "soak: $result after $((SECONDS - start)) s: $*"
}

# Always the whole workspace, because each selection of packages compiles its own set of dependencies.
run_tests() { step cargo test --workspace --no-fail-fast "$@"; }

# Tests start programs of other packages.
build() { cargo test --workspace --no-run --quiet; }
build_release() { cargo test --release --workspace --no-run --test commands --test group --test runs; }

simulate() { step "$target/release/jepsen-lite" "${@:2}" --out "$target/soak-$1"; }

# The previous release beside the present code: members and modules under load, and the upgrade of its packages.
soak_upgrade() {
    local source
    dev/deps.sh git
    build
    source=$(dev/previous-release.sh e5b0a4b6)
    step env KEYRAFT_PREVIOUS_RELEASE="$source/target/debug" cargo test --workspace --test group -- upgrade::rolling --nocapture
    KEYRAFT_EARLIER_PACKAGES=$source/target/packages step make build test-packages BINARIES="$target/debug"
}

soak_inputs() {
    build
    # Property tests, with random inputs.
    run_tests --lib
    run_tests --test runs brute::
    KEYRAFT_FUZZ_SECONDS=600 run_tests --test fuzz -- --nocapture
    KEYRAFT_PIN_STORM_GUESSES=30 run_tests --test group pin_storm -- --nocapture
}

soak_crashes() {
    KEYRAFT_CRASH_ROUNDS=500 run_tests --test store -- --nocapture crash::
}

soak_faults() {
    build
    KEYRAFT_CRASH_RUNS=500 KEYRAFT_FAULT_SECONDS=30 KEYRAFT_FAULT_ROUNDS=2 \
        run_tests --test commands --test group -- --nocapture --skip sites:: --skip docs::
    # jepsen-lite looks for the modules beside itself, where only `cargo build` puts them.
    ln -f "$target"/debug/{deps/libkeyraft_{pkcs11,shim}.so,}
    step "$target/debug/jepsen-lite" run --rung netns --nemesis rotation,kill --time 300 --out "$target/soak-rotation-netns"
}

soak_cloning() {
    build
    KEYRAFT_REPLICATION=cloning run_tests --test group --test clients -- --skip sites:: --skip monitoring:: --skip recipes::
}

soak_sites() {
    build
    run_tests --test group -- --include-ignored --nocapture sites::
}

soak_scenarios() {
    KEYRAFT_MEMBERS=32 run_tests --test scenarios of_nine_members
    KEYRAFT_SCENARIO_SEEDS=20 run_tests --test scenarios
}

soak_seeds() {
    build_release
    simulate serve run --rung sim --nemesis all --time 10 --seed 1..10000
    simulate fence run --rung sim --nemesis all --time 10 --mode fence --seed 10001..20000
    simulate life life --seed 1..5000
    simulate rotation run --rung sim --nemesis rotation,kill,power,membership --time 20 --seed 1..1000
    simulate locked run --rung sim --nemesis all,ceremony,new-token --seed 1..1000
}

soak_modes() {
    build_release
    step dev/service-modes.sh "$target/release/jepsen-lite" "$target/soak-modes"
}

soak_keys() {
    build_release
    KEYRAFT_BACKUP_KEYS=10000 run_tests --release --test group -- --nocapture backup::file_and
    KEYRAFT_ROTATION_KEYS=10000 KEYRAFT_ROTATION_PAUSE_MS=200 run_tests --release --test group -- --nocapture rotation_under_load
    KEYRAFT_ON_DEMAND_KEYS=100000 run_tests --release --test group -- --nocapture on_demand::
}

soak_large() { step make bench-large; }

[[ $# -gt 0 ]] || set -- "${parts[@]}"
for part; do
    [[ " ${parts[*]} " == *" $part "* ]] || { echo "There is no part '$part'. The parts are: ${parts[*]}" >&2; exit 2; }
done
for part; do
    # A failed build ends only its part. In a condition, bash would ignore `set -e`.
    set +e
    (set -e; "soak_$part")
    status=$?
    set -e
    [[ $status -eq 0 ]] || echo "the part $part, which has ended early" >>"$failures"
done
[[ ! -s $failures ]] || { sed 's/^/FAILED: /' "$failures" >&2; exit 1; }
