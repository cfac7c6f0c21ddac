#!/usr/bin/env bash
# Runs the parts of `make soak` that the arguments name, or else all. They take hours, so a failure does not end the run.
# PART:2/5 is the second of five equal shares of a part. CONTRIBUTING.md says how long each part takes.
# The output of each argument, and the reports of failed simulations, are in target/soak.
set -euo pipefail
cd "$(dirname "$0")/.."

previous_release=65ca412b
# Their results do not depend on their speed, so they get the processor time that the next parts leave idle.
simulated=(seeds modes scenarios)
real=(upgrade inputs crashes faults cloning sites fuzz)
# These measure times or fill the memory, so they run last and alone, with the program and the module of a release.
shipped=(packages keys large)
divisible=(seeds modes scenarios fuzz)
# A share of the smallest range still has the 100 seeds from which a run checks its coverage.
shares_max=10

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
out=$target/soak
jepsen_lite=$target/release/jepsen-lite

step() {
    local start=$SECONDS result=passed
    "$@" </dev/null || { result=FAILED && echo "$name: $*" >>"$failures"; }
    result="soak: $name: $result after $((SECONDS - start)) s: $*"
    echo "$result" && echo "$result" >&3
}

# This share of the lines.
own_lines() { awk -v share="$share" -v shares="$shares" '(NR - 1) % shares == share - 1'; }

# This share of the seeds from the first argument to the second.
own_seeds() {
    local count=$(($2 - $1 + 1))
    echo "$(($1 + count * (share - 1) / shares))..$(($1 + count * share / shares - 1))"
}

# run_tests BINARY FILTER...: runs this share of the tests, also ignored ones. A filter that finds none is an error.
# Always the whole workspace, because each selection of packages compiles its own set of dependencies.
run_tests() {
    local cargo=(cargo test --workspace --no-fail-fast --test "$1" --) filter names tests=()
    for filter in "${@:2}"; do
        names=$("${cargo[@]}" --list --format terse "$filter" | sed -n 's/: test$//p')
        [[ -n $names ]] || { echo "no test of $1 matches '$filter'" >&2; return 1; }
        mapfile -t -O ${#tests[@]} tests < <(own_lines <<<"$names")
    done
    "${cargo[@]}" --include-ignored --nocapture --exact "${tests[@]}"
}

# simulate REPORTS ARGUMENT...
simulate() { step "$jepsen_lite" "${@:2}" --out "$out/$1"; }

# It simulates several times as fast as the test build. Line tables would take a quarter of the time to compile it.
build_simulator() { CARGO_PROFILE_RELEASE_DEBUG=false cargo build --release --package keyraft-jepsen-lite --bin jepsen-lite; }

# Sets `binaries` to the directory of the program and the module of a release.
build_shipped() {
    make release-programs
    binaries=$target/measured/$(dpkg --print-architecture)-glibc
}

soak_seeds() {
    local run=(run --rung sim) first=1 mode residency
    build_simulator
    for mode in serve fence; do
        for residency in token session; do
            simulate "$mode-$residency" "${run[@]}" --nemesis all --time 10 --mode "$mode" --residency "$residency" \
                --seed "$(own_seeds "$first" $((first + 4999)))"
            first=$((first + 5000))
        done
    done
    simulate life life --seed "$(own_seeds 1 5000)"
    simulate rotation "${run[@]}" --nemesis rotation,kill,power,membership --time 20 --seed "$(own_seeds 1 1000)"
    simulate locked "${run[@]}" --nemesis all,ceremony,new-token --seed "$(own_seeds 1 1000)"
}

# Every service mode with every access: all faults with `serve` and `fence`, 32 members, and a year.
soak_modes() {
    local pair service run mode
    build_simulator
    for pair in $(printf '%s\n' {balanced,active-passive,distributed}_{list,host-config,address,addresses} | own_lines); do
        service=(--service-mode "${pair%_*}" --access "${pair#*_}")
        run=(run --rung sim "${service[@]}" --time 10)
        # Each of these two uses one processor.
        step "$jepsen_lite" year "${service[@]}" &
        simulate "$pair-32" "${run[@]}" --mode fence --nemesis kill,pause,partition --members 32 --clients 3 &
        for mode in serve fence; do simulate "$pair-$mode" "${run[@]}" --mode "$mode" --nemesis all --seed 1..200; done
        wait
    done
}

soak_scenarios() {
    if ((share == 1)); then shares=1 KEYRAFT_MEMBERS=32 step run_tests scenarios of_nine_members & fi
    # The scripts have one fixed seed.
    KEYRAFT_SCENARIO_SEEDS=20 step run_tests scenarios --skip=scripts::
    wait
}

# The previous release beside the present code: no call of a module or of the library fails while members are upgraded.
soak_upgrade() {
    local source
    source=$(dev/previous-release.sh $previous_release)
    KEYRAFT_PREVIOUS_RELEASE=$source/target/debug step run_tests group upgrade::rolling
}

soak_inputs() {
    # Property tests, with random inputs.
    step cargo test --workspace --no-fail-fast --lib
    step run_tests runs brute::
    KEYRAFT_PIN_STORM_GUESSES=30 step run_tests group pin_storm
}

soak_crashes() {
    KEYRAFT_CRASH_ROUNDS=500 step cargo test --workspace --no-fail-fast --test store -- --nocapture crash::
}

soak_faults() {
    KEYRAFT_CRASH_RUNS=500 KEYRAFT_FAULT_SECONDS=30 KEYRAFT_FAULT_ROUNDS=2 \
        step run_tests group crash::no_acknowledged_change under_load::no_operation_fails
    # jepsen-lite looks for the modules beside itself, where only `cargo build` puts them.
    ln -f "$target"/debug/{deps/libkeyraft_{pkcs11,shim}.so,}
    step "$target/debug/jepsen-lite" run --rung netns --nemesis rotation,kill --time 300 --out "$out/rotation-netns"
}

soak_cloning() { step dev/test.sh cloning; }

soak_sites() { step run_tests group sites::; }

soak_fuzz() { KEYRAFT_FUZZ_SECONDS=${KEYRAFT_FUZZ_SECONDS:-600} step run_tests fuzz ''; }

soak_packages() {
    local source
    source=$(dev/previous-release.sh $previous_release)
    build_shipped
    KEYRAFT_EARLIER_PACKAGES=$source/target/packages step make test-packages BINARIES="$binaries"
}

soak_keys() {
    build_shipped
    # Only the code that forms the groups and calls them is a test build.
    export KEYRAFT_TEST_BINARIES=$out/binaries
    mkdir -p "$KEYRAFT_TEST_BINARIES"
    cp "$binaries"/{keyraft,libkeyraft_pkcs11.so} "$target/debug/deps/libkeyraft_shim.so" "$KEYRAFT_TEST_BINARIES"
    KEYRAFT_BACKUP_KEYS=10000 step run_tests group backup::file_and
    KEYRAFT_ROTATION_KEYS=10000 KEYRAFT_ROTATION_PAUSE_MS=200 step run_tests group rotation_under_load
    KEYRAFT_ON_DEMAND_KEYS=100000 step run_tests group on_demand::token_for_100_objects
}

soak_large() { step make bench-large; }

is_in() { [[ " ${*:2} " == *" $1 "* ]]; }

# Sets `name`, `part`, `share` and `shares` from an argument.
parse() {
    local parts=("${simulated[@]}" "${real[@]}" "${shipped[@]}")
    name=$1 part=${1%%:*} share=1 shares=1
    is_in "$part" "${parts[@]}" || { echo "There is no part '$part'. The parts are: ${parts[*]}" >&2; exit 2; }
    [[ $1 == *:* ]] || return 0
    is_in "$part" "${divisible[@]}" || { echo "'$part' has no shares. These parts have: ${divisible[*]}" >&2; exit 2; }
    [[ ${1#*:} =~ ^([1-9][0-9]?)/([1-9][0-9]?)$ ]] && share=${BASH_REMATCH[1]} shares=${BASH_REMATCH[2]} &&
        ((share <= shares && shares <= shares_max)) && return
    echo "'$1' names no share: write $part:2/5 for the second of five. There are at most $shares_max." >&2
    exit 2
}

# Runs those of the selected parts that the arguments name, one after another.
run_parts() {
    local argument
    for argument in "${selected[@]}"; do
        parse "$argument"
        is_in "$part" "$@" || continue
        # A failed build ends only its part. In a condition, bash would ignore `set -e`.
        set +e
        (set -e; "soak_$part") >"$out/${name//[:\/]/-}.log" 2>&1
        local status=$?
        set -e
        [[ $status -eq 0 ]] || echo "$name, which has ended early" | tee -a "$failures"
    done
}

run_simulations() {
    chrt --idle --pid 0 $BASHPID
    # On the disk, their files would delay the syncs of real members.
    if (($(df --output=avail --block-size=1G /dev/shm | tail --lines 1) > 4)); then export TMPDIR=/dev/shm; fi
    run_parts "${simulated[@]}"
}

selected=("$@")
[[ $# -gt 0 ]] || selected=("${simulated[@]}" "${real[@]}" "${shipped[@]}")
needs_tests=no
for argument in "${selected[@]}"; do
    parse "$argument"
    is_in "$part" seeds modes packages large || needs_tests=yes
done
mkdir -p "$out"
failures=$(mktemp)
simulations=
trap 'rm "$failures"; [[ -z $simulations ]] || kill -- "-$simulations"' EXIT
exec 3>&1
export PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-$SRANDOM}
echo "soak: PROPTEST_RNG_SEED=$PROPTEST_RNG_SEED; the output is in $out"

if [[ $needs_tests == yes ]]; then
    dev/deps.sh build test test-rest
    # Tests start programs of other packages.
    cargo test --workspace --no-run --quiet
fi
# With job control, they get a process group, which is ended with this script.
set -m
run_simulations </dev/null &
simulations=$!
set +m
run_parts "${real[@]}"
wait "$simulations" || echo "the simulations, which have ended early" >>"$failures"
simulations=
run_parts "${shipped[@]}"
[[ ! -s $failures ]] || { sed 's/^/FAILED: /' "$failures" >&2; exit 1; }
