#!/usr/bin/env bash
# Records stopped groups of three with the program of a release, for tests/tests/group/releases/stopped_groups.rs.
# Arguments: that program, and the release's directory in tests/releases. Needs root, for a network namespace.
set -euo pipefail
[[ $# -eq 2 ]] || { echo "usage: dev/record-groups.sh PROGRAM DIRECTORY" >&2; exit 2; }
[[ -n "${IN_NAMESPACE:-}" ]] || IN_NAMESPACE=1 exec unshare --net "$0" "$@"
program=$(realpath "$1")
out=$(realpath "$2")
work=$(mktemp -d /tmp/keyraft-record.XXXXXX)
umask 077

# The names, addresses and secrets are those of the tests' groups.
declare -A hosts=([a]=1 [b]=2 [c]=3 [x]=4 [y]=5) pids=()
new_token=(--create-token --token-so-pin-file so-pin)
ip link set lo up
for host in "${hosts[@]}"; do ip address add "10.77.0.$host/32" dev lo; done

at() { "$program" --config "$1/keyraft.toml" "${@:2}"; }

retry() {
    local end=$((SECONDS + 90))
    until "$@" >last 2>&1; do
        ((SECONDS < end)) || { echo "failed: $*" >&2; cat last >&2; exit 1; }
        sleep 0.3
    done
}

# From feature level 9, a revocation is made while c is away, but its exit code says that it is not final.
revoke() { at "$@" || (($? == 17)); }

reports() { { at "$1" --json status || true; } | jq --exit-status "$2"; }

start() {
    setsid "$program" --config "$1/keyraft.toml" serve >>"$1/log" 2>&1 </dev/null &
    pids[$1]=$!
    retry reports "$1" .group
}

# The lock of the store shows when a member's process has ended too, and not only its supervisor.
end() {
    kill "-$1" -- "-${pids[$2]}" || true
    wait "${pids[$2]}" 2>/dev/null || true
    flock --wait 30 "$2/data/store/db" true
    unset "pids[$2]"
}

clean_up() {
    for member in "${!pids[@]}"; do end KILL "$member" || true; done
    rm -rf "$work"
}
trap clean_up EXIT

prepare() {
    mkdir "$work/$1" && cd "$work/$1"
    printf 'a secret of the tests, long enough' >domain-secret
    printf so-pin-5678 >so-pin
    printf user-pin-1234 >pin
    for member in "${!hosts[@]}"; do
        mkdir "$member"
        cat >"$member/keyraft.toml" <<END
member = { name = "$member", data = "data", listen = "10.77.0.${hosts[$member]}:7400", socket = "sock" }
token = { module = "embedded", label = "token-$member", pin_file = "../pin" }
domain = { name = "test", secret_file = "../domain-secret" }
timings = { heartbeat_ms = 200, election_min_ms = 2000, election_max_ms = 3000 }
END
    done
}

# Arguments: a running member, and the number of members.
wait_settled() {
    retry reports "$1" "([.members[] | select(.in_sync and .voter)] | length) == $2 and (.smk.rotating | not)"
}

join() {
    retry at "$2" invite
    at "$2" --json invite | jq --raw-output .invitation >invitation
    at "$1" join invitation "${new_token[@]}"
}

# Arguments: a member, and the label of a key that signs the file domain-secret.
create_and_sign() {
    at "$1" key create ec:p256 --label "$2"
    at "$1" key sign "$2" --in domain-secret --out "$2.sig"
}

# What all three members get.
fill() {
    at "$1" pin set --role user --pin-file pin
    at "$1" client add web --out web
    create_and_sign "$1" early
    at "$1" key create aes:256 --label archive
    at "$1" key encrypt archive --in domain-secret --out archive.enc
    at "$1" key create aes:128 --label deleted
}

# What c misses.
change_without_c() {
    end TERM c
    retry reports "$1" '[.members[] | select(.name == "c" and .in_sync)] == []'
    create_and_sign "$1" late
    revoke "$1" key delete deleted </dev/null
}

pack() {
    [[ ! -e "$out/$1" ]] || { echo "$out/$1 is recorded already" >&2; exit 1; }
    tar --create --sparse --owner 0 --group 0 {a,b,c}/data web early.sig late.sig archive.enc | gzip --best >"$out/$1"
    chmod 644 "$out/$1"
}

# The three logs end at different places. Only a has the last entries, which are not committed. A rotation waits for c.
record_unequal_logs() {
    prepare unequal
    # Releases before 0.4.0 would refuse the option, and ignore its variable.
    KEYRAFT_NO_RECOVERY_KEY=true at a init --label test "${new_token[@]}"
    start a
    for member in b c; do
        join $member a
        start $member
    done
    wait_settled a 3
    fill a
    change_without_c a
    at a smk rotate
    retry reports a '.smk.rotating and .primary == "m1"'
    sleep 2
    # The primary accepts proposals until its lease ends.
    end KILL b
    timeout 2 "$program" --config a/keyraft.toml option set allow_init_token true &
    timeout 2 "$program" --config a/keyraft.toml key create aes:256 --label undecided || true
    wait $! || true
    retry reports a .smk.rotating
    end KILL a
    pack unequal-logs.tar.gz
}

# From feature level 9, the removal of a member that is stopped is not final.
remove_y() { at a member remove y || revoke a member remove y --machine off; }

# Without c, the others need its vote. A primary cannot be removed.
remove_x() { revoke a member remove x || { at x step-down && false; }; }

# No log has the entries that c lacks. Early releases purge only after 20,000 entries, or when they restore a backup. So a
# restored group writes a checkpoint, and a and b start with that and replace the members that have the entries.
record_purged_log() {
    prepare purged
    openssl genrsa -out recovery.key 2048
    openssl rsa -in recovery.key -pubout -out recovery.pem
    at x init --label test --recovery-key recovery.pem "${new_token[@]}"
    start x
    retry at x backup create backup
    end TERM x
    rm -r x/data
    at x backup restore backup --recovery-key recovery.key "${new_token[@]}"
    start x
    wait_settled x 1
    for member in y c; do
        join $member x
        start $member
    done
    wait_settled x 3
    # c has to know them, or it would refuse them later.
    join a x
    join b x
    fill x
    change_without_c x
    # Members write a checkpoint to confirm fencing, which c cannot.
    timeout 5 "$program" --config x/keyraft.toml option set isolated_service fence || true
    at x option set isolated_service serve
    start a
    start b
    wait_settled x 4
    end TERM y
    retry remove_y
    retry remove_x
    # Before 0.2.0, x then stays a voter until c is back, which leaves a change of the voters unfinished too.
    sleep 3
    end KILL x
    end TERM a
    end TERM b
    pack purged-log.tar.gz
}

record_unequal_logs </dev/null
record_purged_log </dev/null
