#!/usr/bin/env bash
# Runs a part of the tests: `quick` those of `make test`, `ci` the others that CI runs, `rest` the other tests of groups and
# clients and the simulated seeds, `tokens` those of tokens that need no system of their own, and `long` the remaining ones.
# `cloning` repeats the tests of groups and clients without an SMK, for `make soak`.
set -euo pipefail
cd "$(dirname "$0")/.."

# Of groups and clients, `quick` tests members that are killed, and the PKCS#11 clients that are used most.
modules=(failover:: crash:: openssl:: pkcs11_tool::)
# `ci` adds those that guard users' keys, and what releases have promised. All would exceed CI's limit on a slow machine.
ci_modules=(access:: backups:: commands:: membership:: releases:: replication::)
failed=0
# Every run gives property tests the same inputs. `make soak` tries others.
export PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1}

results=${CARGO_TARGET_DIR:-target}/durations/${1:-}
profile=default
priority=0

run() {
    local runner=(test) report=target/nextest/$profile/junit.xml
    # nextest would hide which tests were skipped without root.
    if command -v cargo-nextest >/dev/null && [[ -z "${KEYRAFT_SKIP_ROOT_TESTS:-}" ]]; then
        runner=(nextest run --profile "$profile")
    fi
    rm -f "$report"
    nice -n "$priority" cargo "${runner[@]}" --workspace --no-fail-fast "$@" </dev/null || failed=1
    if [[ -f "$report" ]]; then
        sed -n 's/.*<testcase name="\([^"]*\)" classname="\([^"]*\)".* time="\([^"]*\)".*/\3\t\2\t\1/p' "$report" >>"$results.tsv"
    fi
}

# As many tests at once as tests/src/machine.rs permits groups.
run_groups() {
    local threads=$((2 * $(nproc)))
    NEXTEST_TEST_THREADS=$threads RUST_TEST_THREADS=$threads run --test group --test clients "$@"
}

# Tests of real members leave the processors idle while they wait. Simulations never wait, and their results do not depend
# on their speed, so they run at the same time with a lower priority. Their output follows that of the others.
start_simulations() {
    # With job control, they get a process group, which is ended with this script.
    set -m
    (profile=simulations priority=7 run "$@" && exit "$failed") >"$results.log" 2>&1 &
    simulations=$!
    set +m
    trap 'kill -- "-$simulations"' EXIT
}

finish_simulations() {
    wait "$simulations" || failed=1
    trap - EXIT
    cat "$results.log"
}

print_durations() {
    [[ -s "$results.tsv" ]] || { echo "Only cargo-nextest reports the duration of each test."; return; }
    LC_ALL=C sort -rn -o "$results.tsv" "$results.tsv"
    echo "The slowest tests, in seconds. $results.tsv has all."
    awk -F '\t' 'NR <= 15 { printf "%8.1f  %s %s\n", $1, $2, $3 }' "$results.tsv"
    echo "The sum of each suite, and the number of its tests:"
    awk -F '\t' '{ sum[$2] += $1; count[$2]++ } END { for (suite in sum) printf "%8.1f %5d  %s\n", sum[suite], count[suite], suite }' \
        "$results.tsv" | LC_ALL=C sort -rn
}

mkdir -p "$(dirname "$results.tsv")"
rm -f "$results.tsv"
# Tests start programs of other packages, which `run` alone would not build.
cargo test --workspace --no-run --quiet
skipped=(--skip recipes:: --skip sites::)
case "${1:-}" in
    quick)
        start_simulations --test scenarios --test runs -- --skip life:: --skip mutants:: --skip netns:: --skip sim::
        run --lib --bins --test commands --test engine --test fuzz --test library --test store --test tidy \
            --test token_contract
        run_groups -- "${modules[@]}"
        finish_simulations
        ;;
    ci)
        start_simulations --test runs -- life:: --skip life::processes::
        for module in "${modules[@]}"; do skipped+=(--skip "$module"); done
        run_groups -- "${ci_modules[@]}" "${skipped[@]}"
        finish_simulations
        ;;
    rest)
        start_simulations --test runs -- sim::
        for module in "${modules[@]}" "${ci_modules[@]}"; do skipped+=(--skip "$module"); done
        run_groups -- "${skipped[@]}"
        run --test tokens --test runs -- nss::token_ nss::goes_ nss::replicates_ softhsm_2_6::lives_ dialects:: three_vendors \
            life::processes::
        finish_simulations
        cargo test --workspace --doc || failed=1
        ;;
    tokens)
        run --test tokens
        if [[ -n "${KEYRAFT_SOFTHSM_2_7:-}" ]]; then
            run --test tokens -- --ignored softhsm_2_7::
        else
            echo "SoftHSM 2.7 was NOT tested, because Debian lacks it: set KEYRAFT_SOFTHSM_2_7 to its library" >&2
        fi
        ;;
    long)
        # jepsen-lite looks for the modules beside itself, where only `cargo build` puts them.
        ln -f "${CARGO_TARGET_DIR:-target}"/debug/{deps/libkeyraft_{pkcs11,shim}.so,}
        # Apart from the others, whose real members would time out beside them.
        run --test runs -- mutants::
        run --test runs --test clients --test group -- netns:: recipes:: sites::
        run_groups -- --ignored locked_kills::
        ;;
    cloning) KEYRAFT_REPLICATION=cloning run_groups -- "${skipped[@]}" --skip monitoring:: ;;
    *) echo "usage: dev/test.sh quick|ci|rest|tokens|long|cloning" >&2; exit 2 ;;
esac
print_durations
exit "$failed"
