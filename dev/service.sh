#!/usr/bin/env bash
# Runs three copies of the example `service` through kills, a pause, a lost directory and network partitions, and checks
# what they print. Each has a network namespace, and none reaches the machine's network. Requires root.
# The argument is the directory of the built examples.
set -euo pipefail
[[ $# -eq 1 ]] || { echo "usage: dev/service.sh EXAMPLES" >&2; exit 2; }
# The bridge and the names of the namespaces end with this process.
[[ -n ${KEYRAFT_IN_NAMESPACE:-} ]] || KEYRAFT_IN_NAMESPACE=1 exec unshare --net --mount "$0" "$@"
wait_seconds=180
# shellcheck source=dev/wait.sh
source "$(dirname "$0")/wait.sh"
examples=$(realpath "$1")
work=$(mktemp -d /tmp/keyraft-service.XXXXXX)
cd "$work"

copies=(1 2 3)
peers=(192.0.2.{1,2,3}:7400)
SECRET=$(openssl rand -hex 32)
export SECRET
declare -A running
kills=0 gaps=0 uncertain=0

clean_up() {
    local pid
    for pid in "${running[@]}"; do kill -KILL "$pid" 2>/dev/null || true; done
    wait 2>/dev/null
    rm -rf "$work"
}
trap clean_up EXIT

fail() {
    echo "dev/service.sh: $*" >&2
    tail --lines 15 ./*.out ./*.log >&2
    exit 1
}

check_processes() {
    local copy
    for copy in "${!running[@]}"; do
        kill -0 "${running[$copy]}" 2>/dev/null || fail "copy $copy has ended"
    done
}

create_network() {
    local copy
    mkdir -p /run/netns
    mount -t tmpfs none /run/netns
    ip link add name switch up type bridge
    for copy in "${copies[@]}"; do
        ip netns add "copy$copy"
        ip link add name "port$copy" master switch up type veth peer name eth0 netns "copy$copy"
        ip -netns "copy$copy" address add "192.0.2.$copy/24" dev eth0
        ip -netns "copy$copy" link set dev eth0 up
        ip -netns "copy$copy" link set dev lo up
        touch "$copy.out"
    done
}

start() {
    ip netns exec "copy$1" "$examples/service" "$1" "192.0.2.$1:7400" "${peers[@]}" >>"$1.out" 2>>"$1.log" &
    running[$1]=$!
}

kill_copy() {
    kill -KILL "${running[$1]}"
    wait "${running[$1]}" 2>/dev/null || true
    unset "running[$1]"
    kills=$((kills + 1))
}

# The rest of each line that begins with a word, after the number of its copy.
printed() {
    awk -v word="$1" '$1 == word { $1 = substr(FILENAME, 1, 1); print }' [123].out
}

# Sets `leader` and `token` from the newest write that a lock has fenced.
find_leader() {
    read -r leader token _ < <(printed wrote | sort --numeric-sort --key 3 | tail --lines 1)
}

has_leader_after() {
    find_leader && ((token > $1))
}

has_counted() {
    (($(grep --count '^counted' "$1.out") >= $2))
}

has_greeting() {
    [[ $(grep '^greeting' "$1.out" | tail --lines 1) == "greeting $2" ]]
}

# The arguments are a new greeting, and the copy through which it is stored.
configure() {
    printf '"%s"' "$1" | "$examples/kv" put config/greeting "$2/keyraft.sock"
}

# The arguments are a greeting and copies. Each of them gets the greeting, and goes on counting.
check_service() {
    local copy
    for copy in "${@:2}"; do
        wait_until has_counted "$copy" $(($(grep --count '^counted' "$copy.out") + 3))
        wait_until has_greeting "$copy" "$1"
    done
}

# The arguments are the functions that begin and end a fault of the leader. The others elect a new one meanwhile, and
# get a configuration that the old one has to catch up with.
fail_leader() {
    local old old_token copy others=() greeting=$1-$SECONDS
    find_leader
    old=$leader old_token=$token
    for copy in "${copies[@]}"; do [[ $copy == "$old" ]] || others+=("$copy"); done
    "$1" "$old" "$old_token"
    wait_until has_leader_after "$old_token"
    [[ $leader != "$old" ]] || fail "copy $old leads although it has failed"
    wait_until configure "$greeting" "${others[0]}"
    check_service "$greeting" "${others[@]}"
    "$2" "$old" "$old_token"
    check_service "$greeting" "${copies[@]}"
    echo "$1: copy $old had token $old_token, and copy $leader has $token"
    check_counter
}

# Its packets are dropped, and its own link stays up. It must learn of its loss while it is cut off.
cut_off() {
    ip link set dev "port$1" nomaster
    wait_until grep "^lost $2 " "$1.out"
}

reconnect() {
    ip link set dev "port$1" master switch
}

pause() {
    kill -STOP "${running[$1]}"
}

resume() {
    kill -CONT "${running[$1]}"
    wait_until grep "^lost $2 " "$1.out"
}

start_empty() {
    rm -rf "./$1"
    start "$1"
}

restart_all() {
    local copy
    for copy in "${copies[@]}"; do kill_copy "$copy"; done
    find_leader
    for copy in "${copies[@]}"; do start "$copy"; done
    wait_until has_leader_after "$token"
    wait_until configure restarted 1
    check_service restarted "${copies[@]}"
    check_counter
}

# A lost increment would give its number again. One that was applied twice would leave a gap, which only a kill or an
# undecided update since the previous check explains. Each copy has printed all of its numbers up to its last one.
check_counter() {
    local settled all_gaps all_uncertain
    settled=$(printed counted | awk '{ last[$1] = $2 } END { for (copy in last) print last[copy] }' | sort -n | sed -n 1p)
    printed counted | awk -v settled="$settled" '$2 <= settled { print $2 }' | sort --numeric-sort >numbers
    [[ -z $(uniq --repeated numbers) ]] || fail "two increments had the same result"
    all_gaps=$((settled - $(wc --lines <numbers)))
    all_uncertain=$((kills + $(printed uncounted | awk '$2 ~ /^Undecided/' | wc --lines)))
    ((all_gaps - gaps <= all_uncertain - uncertain)) ||
        fail "$((all_gaps - gaps)) increments up to $settled are unexplained, but only $((all_uncertain - uncertain)) uncertain"
    gaps=$all_gaps uncertain=$all_uncertain
    echo "the counter has reached $settled, with $gaps unacknowledged increments"
}

check_leaders() {
    local copy
    for copy in "${copies[@]}"; do kill_copy "$copy"; done
    # In the order of their revisions, no write has a lower token than the one before it, or that token at another copy.
    printed wrote | sort --numeric-sort --key 3 |
        awk '$2 < token || $2 == token && $1 != copy { print; exit 1 } { copy = $1; token = $2 }' ||
        fail "two leaders have written at once"
    [[ -z $(printed leading | cut --delimiter ' ' --fields 2 | sort | uniq --repeated) ]] || fail "a token was given twice"
    printed leading | awk '$2 <= token[$1] { print; exit 1 } { token[$1] = $2 }' || fail "a token has fallen"
    echo "$(printed wrote | wc --lines) writes of $(printed leading | wc --lines) leaders were in the order of their tokens"
}

create_network
for copy in "${copies[@]}"; do start "$copy"; done
check_service hello "${copies[@]}"
wait_until has_leader_after 0
fail_leader kill_copy start
fail_leader cut_off reconnect
fail_leader pause resume
fail_leader cut_off reconnect
restart_all
fail_leader kill_copy start_empty
check_leaders
echo "the service has survived kills, a pause, a lost directory and two partitions"
