# shellcheck shell=bash
# Runs and reports the steps of a test, which provides $work, `fail` and `print_logs`.

# Repeats a command until it succeeds, for at most two minutes.
eventually() {
    local end=$((SECONDS + 120)) output
    until output=$("$@" 2>&1); do
        ((SECONDS < end)) || fail "after two minutes: $*: $output"
        sleep 0.2
    done
}

# prints PATTERN COMMAND...: true if the command succeeds, and its output matches.
prints() {
    local pattern=$1 output
    shift
    output=$("$@" 2>&1) && [[ $output =~ $pattern ]] && return
    echo "expected success and '$pattern' from $*: $output" >&2
    return 1
}

# refuses CODE PATTERN COMMAND...: true if the command fails with this exit code, and its output matches.
refuses() {
    local expected=$1 pattern=$2 output code=0
    shift 2
    output=$("$@" 2>&1) || code=$?
    [[ $code -eq $expected && $output =~ $pattern ]] && return
    echo "expected exit code $expected and '$pattern' from $*, but got $code: $output" >&2
    return 1
}

# Runs a function. Its output is shown only if it fails. What it writes to descriptor 3 is always shown.
step() {
    local begun=$SECONDS
    current=$1
    "$@" >"${work:?}/step.log" 2>&1
    echo "$1 ... ok ($((SECONDS - begun)) s)"
}

report() {
    [[ $? -eq 0 ]] && return
    {
        echo "${current:-the preparation} ... FAILED: $failed_command"
        tail -n 60 "$work/step.log"
        print_logs
    } >&3 2>&3
}

exec 3>&1
failed_command=
set -E
trap 'failed_command="${BASH_SOURCE[0]}:$LINENO, called from line ${BASH_LINENO[0]}"' ERR
trap report EXIT
