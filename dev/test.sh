#!/usr/bin/env bash
# Runs a part of the tests: `quick` those of `make test`, `rest` the others that CI runs, `tokens` those of
# tokens that need no system of their own, and `long` the remaining ones.
set -euo pipefail
cd "$(dirname "$0")/.."

# Of groups and clients, `quick` tests members that are killed, and the PKCS#11 clients that are used most.
modules=(failover:: crash:: openssl:: pkcs11_tool::)
failed=0
# Every run gives property tests the same inputs. `make soak` tries others.
export PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1}

run() {
    local runner=(test)
    # nextest would hide which tests were skipped without root.
    if command -v cargo-nextest >/dev/null && [[ -z "${KEYRAFT_SKIP_ROOT_TESTS:-}" ]]; then runner=(nextest run); fi
    cargo "${runner[@]}" --workspace --no-fail-fast "$@" </dev/null || failed=1
}

# As many tests at once as tests/src/machine.rs permits groups.
run_groups() {
    local threads=$((2 * $(nproc)))
    NEXTEST_TEST_THREADS=$threads RUST_TEST_THREADS=$threads run --test group --test clients "$@"
}

# Tests start programs of other packages, which `run` alone would not build.
cargo test --workspace --no-run --quiet
case "${1:-}" in
    quick)
        run --lib --bins --test brute --test command --test commands --test crash --test docs --test engine --test fuzz \
            --test given --test library --test scenarios --test simulation --test slot --test suite \
            --test tidy --test token_contract
        run_groups -- "${modules[@]}"
        ;;
    rest)
        others=()
        for module in "${modules[@]}"; do others+=(--skip "$module"); done
        run_groups --test monitoring --test programs -- "${others[@]}"
        run --test tokens -- nss::token_ nss::goes_ nss::replicates_ softhsm_2_6::lives_ dialects:: three_vendors
        run --test sim --test life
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
        run --test mutants --test netns --test recipes --test sites
        run_groups -- --ignored locked_kills::
        ;;
    *) echo "usage: dev/test.sh quick|rest|tokens|long" >&2; exit 2 ;;
esac
exit "$failed"
