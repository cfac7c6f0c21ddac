#!/usr/bin/env bash
# Runs the tests, several binaries at the same time, because most tests spend their time waiting.
# `quick` runs the tests of `make test`, and `rest` all others.
set -euo pipefail
cd "$(dirname "$0")/.."
export CARGO_TERM_COLOR=never

# Of these two binaries, `quick` runs only some modules: members that are killed, and the PKCS#11 clients that are used most.
group=(failover:: crash::)
clients=(openssl:: pkcs11_tool::)
# About half of the other tests of groups, so that the two halves run at the same time.
half=(isolation:: lost:: faulty_token:: standby:: unresponsive::)

# One line for each call of `cargo test`, the longest first.
quick() {
    echo "--test clients -- ${clients[*]}"
    echo "--test token_contract"
    echo "--test group -- ${group[*]}"
    echo "--lib --bins"
    echo "--test crash --test suite"
    echo "--test engine --test library"
    echo "--test simulation --test brute --test command --test given --test commands --test docs"
    echo "--test tidy --test fuzz --test slot"
}

rest() {
    echo "--test group -- ${half[*]}"
    echo "--test group -- $(printf -- '--skip %s ' "${group[@]}" "${half[@]}")"
    echo "--test clients -- $(printf -- '--skip %s ' "${clients[@]}")"
    echo "--test programs"
    echo "--test netns"
    echo "--test pauses"
    echo "--test monitoring"
    echo "--doc"
}

# Prints everything but the names of passed tests.
run() {
    local log begun=$SECONDS result=0
    log=$(mktemp)
    # shellcheck disable=SC2086 # the words of a line are arguments
    cargo test --workspace --no-fail-fast $1 >"$log" 2>&1 </dev/null || result=$?
    printf '\n== cargo test %s (%s s)\n' "$1" $((SECONDS - begun))
    grep -vE '^$|^test .* \.\.\. ok$|^running |^ +Running |^ +Finished ' "$log" || true
    rm -f "$log"
    return "$result"
}

cargo test --workspace --no-run
failed=0
jobs=0
while read -r line; do
    if ((jobs >= $(nproc))); then
        wait -n || failed=1
    else
        jobs=$((jobs + 1))
    fi
    run "$line" &
done < <("$1")
while ((jobs > 0)); do
    wait -n || failed=1
    jobs=$((jobs - 1))
done
exit "$failed"
