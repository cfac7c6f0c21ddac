# shellcheck shell=bash
# For scripts that wait for processes of their own. They define `fail`, and `check_processes`, which fails if one has ended.

# Repeats the command in the arguments until it succeeds.
wait_until() {
    local end=$((SECONDS + ${wait_seconds:?}))
    until "$@" >/dev/null 2>&1; do
        ((SECONDS < end)) || fail "still fails: $*"
        check_processes
        sleep 0.1
    done
}
