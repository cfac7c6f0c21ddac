#!/usr/bin/env bash
# Runs the library's examples while members are killed, and checks their results. Three copies of jwt_service are the group.
# Arguments: the directory of the built examples, and the program `keyraft`.
set -euo pipefail
[[ $# -eq 2 ]] || { echo "usage: dev/examples.sh EXAMPLES PROGRAM" >&2; exit 2; }
wait_seconds=120
# shellcheck source=dev/wait.sh
source "$(dirname "$0")/wait.sh"
examples=$(realpath "$1")
program=$(realpath "$2")
work=$(mktemp -d /tmp/keyraft-examples.XXXXXX)
cd "$work"

# Below the ports of the other tests. A member's port is also the name of its directory.
ports=(11741 11742 11743)
sockets=("${ports[@]/%//keyraft.sock}")
workloads=(token handshake certificate envelope count_a count_b admin)
declare -A members workers

clean_up() {
    local pid
    for pid in $(jobs -p); do kill -KILL -- "-$pid" 2>/dev/null || true; done
    wait 2>/dev/null
    rm -rf "$work"
}
trap clean_up EXIT
# Each job gets a process group, so that it can be ended with its children.
set -m

fail() {
    echo "dev/examples.sh: $*" >&2
    tail --lines 20 ./*.log >&2
    exit 1
}

check_processes() {
    local name
    for name in "${!workers[@]}"; do
        kill -0 "${workers[$name]}" 2>/dev/null || fail "the workload $name has failed"
    done
}

# Runs a command of the program at the member with this port.
keyraft() {
    "$program" --socket "$1/keyraft.sock" "${@:2}"
}

start_member() {
    "$examples/jwt_service" "$1" "127.0.0.1:$1" 127.0.0.1:0 >"$1.out" 2>>"$1.log" &
    members[$1]=$!
    wait_until grep listening "$1.out"
}

# Requests a path from the server with this name, which has printed its address.
request() {
    local address
    address=$(sed -n 's/^listening on //p' "$2.out") && [[ -n $address ]] || return 1
    curl --silent --show-error --fail --noproxy '*' --max-time 60 "${@:4}" "$1://$address/$3"
}

unbase64() {
    local text=$1
    while ((${#text} % 4)); do text+='='; done
    basenc --decode --base64url <<<"$text"
}

hex() {
    unbase64 "$1" | basenc --base16 --wrap 0
}

# Writes a SEQUENCE of these fields in DER.
der() {
    printf '%s\n' asn1=SEQUENCE:fields '[fields]' "${@:2}" >"$1.conf"
    openssl asn1parse -genconf "$1.conf" -noout -out "$1"
}

# The arguments are a token and its subject. OpenSSL verifies it with the key that the first copy has published.
verify_token() {
    local header claims signature
    IFS=. read -r header claims signature <<<"$1"
    signature=$(hex "$signature")
    der "$2.sig" "r=INTEGER:0x${signature:0:64}" "s=INTEGER:0x${signature:64}"
    printf %s "$header.$claims" | openssl dgst -sha256 -verify jwk.der -keyform DER -signature "$2.sig"
    [[ $(unbase64 "$claims" | jq --raw-output .sub) == "$2" ]]
}

# Each workload gets the number of its round.

# Like a load balancer, this takes the first copy that answers.
run_token() {
    local port token=
    for port in "${ports[@]}"; do
        if token=$(request http "$port" "token/user-$1"); then break; fi
    done
    verify_token "$token" "user-$1"
}

run_handshake() {
    [[ $(request https tls '' --insecure --pinnedpubkey tls.pem) == hello ]]
}

run_certificate() {
    "$examples/kv" get ca/ec:p256.pem "${sockets[@]}" | cmp - ca.pem
    "$examples/certificate_authority" issue ec:p256 "${sockets[@]}" <request.pem >leaf.pem
    "$examples/certificate_authority" crl ec:p256 "${sockets[@]}" >crl.pem
    openssl verify -CAfile ca.pem -CRLfile crl.pem -crl_check -verify_hostname www.example.com leaf.pem
}

open_order() {
    [[ $("$examples/envelope" "${sockets[@]}" open "order $1" <"order-$1") == "$1 apples" ]]
}

run_envelope() {
    echo "$1 apples" | "$examples/envelope" "${sockets[@]}" seal "order $1" >"order-$1"
    "$examples/envelope" "${sockets[@]}" rotate
    open_order "$1"
}

run_count_a() {
    "$examples/kv" increment counter "${sockets[@]}" >>counted
}

run_count_b() {
    run_count_a
}

run_admin() {
    local killed
    killed=$(<killed)
    if "$examples/admin" "app-$1" "${sockets[@]}"; then
        "$program" backup verify "app-$1.backup" --recovery-key recovery.key
    else
        # One member sends the whole backup. If that is killed, the backup fails, and leaves no file.
        [[ $(<killed) != "$killed" && -e app-$1/client.toml && ! -e app-$1.backup ]]
    fi
}

repeat() {
    local round=0
    until [[ -e stop ]]; do
        "run_$1" $((++round))
        echo "$round" >>"$1.rounds"
    done
}

rounds() {
    wc --lines <"$1.rounds"
}

has_rounds() {
    (($(rounds "$1") >= $2))
}

# The second round of each workload has begun after this was called.
wait_for_two_rounds() {
    local name
    local -A before
    for name in "${workloads[@]}"; do before[$name]=$(rounds "$name"); done
    for name in "${workloads[@]}"; do wait_until has_rounds "$name" $((before[$name] + 2)); done
}

is_group_well() {
    keyraft "${ports[0]}" --json status >status.json &&
        jq --exit-status '[.members[] | select(.in_sync)] | length == 3' status.json
}

form_group() {
    export TOKEN_PIN=1234-token DOMAIN_SECRET="a secret that all members share"
    openssl genrsa -out recovery.key 2048
    RECOVERY_KEY=$(openssl pkey -in recovery.key -pubout) start_member "${ports[0]}"
    local port
    for port in "${ports[@]:1}"; do
        INVITATION=$(keyraft "${ports[0]}" invite 2>>program.log) start_member "$port"
    done
    wait_until is_group_well
}

# Records the public keys and the certificate that all later results must fit, and starts the workloads.
start_workloads() {
    local x y name
    read -r x y < <(request http "${ports[0]}" jwks | jq --raw-output '.keys[0] | "\(.x) \(.y)"')
    der jwk.der algorithm=SEQUENCE:p256 "point=FORMAT:HEX,BITSTRING:04$(hex "$x")$(hex "$y")" \
        '[p256]' type=OID:id-ecPublicKey curve=OID:prime256v1

    "$examples/tls_server" 127.0.0.1:0 "${sockets[@]}" >tls.out 2>tls.log &
    wait_until grep listening tls.out
    keyraft "${ports[0]}" key show tls_server --pem >tls.pem

    "$examples/certificate_authority" root ec:p256 "${sockets[@]}" >ca.pem
    openssl req -new -key recovery.key -subj /CN=www -addext subjectAltName=DNS:www.example.com -out request.pem

    printf 0 | "$examples/kv" put counter "${sockets[@]}"
    "$examples/kv" watch counter "${sockets[@]}" >watched 2>watch.log &
    wait_until grep counter watched

    touch killed
    for name in "${workloads[@]}"; do
        touch "$name.rounds"
        repeat "$name" >"$name.log" 2>&1 &
        workers[$name]=$!
    done
    wait_for_two_rounds
}

# The argument is true to kill the primary, and false to kill another member.
kill_and_restart() {
    local port other
    wait_until is_group_well
    port=$(jq --raw-output "[.members[] | select(.primary == $1)][0].name" status.json)
    # A member is named after its address.
    port=${port##*:}
    echo "$port" >>killed
    kill -KILL "${members[$port]}"
    : >"$port.out"
    wait "${members[$port]}" 2>/dev/null || true
    wait_for_two_rounds
    for other in "${ports[@]}"; do
        [[ $other == "$port" ]] || verify_token "$(request http "$other" token/survivor)" survivor >/dev/null
    done
    start_member "$port"
    verify_token "$(request http "$port" token/restarted)" restarted >/dev/null
}

check_results() {
    local name round total
    touch stop
    for name in "${workloads[@]}"; do wait "${workers[$name]}" || fail "the workload $name has failed"; done
    workers=()

    for round in $(<envelope.rounds); do open_order "$round" || fail "order $round does not open"; done
    total=$(($(rounds count_a) + $(rounds count_b)))
    [[ $("$examples/kv" get counter "${sockets[@]}") == "$total" ]] || fail "the counter is not $total"
    sort --numeric-sort counted | diff <(seq "$total") - || fail "two increments had the same result"
    wait_until grep --line-regexp "counter = $total" watched
    diff <(seq --format 'counter = %.0f' 0 "$total") watched || fail "the watch has missed or repeated a change"
    keyraft "${ports[0]}" --json client list >clients.json
    [[ $(grep --only-matching '"app-[0-9]*"' clients.json | sort --unique | wc --lines) == "$(rounds admin)" ]] ||
        fail "a client is missing"
    for name in "${workloads[@]}"; do echo "$name: $(rounds "$name") correct rounds"; done
}

form_group
start_workloads
for is_primary in true false true; do kill_and_restart "$is_primary"; done
check_results
echo "the examples have survived three killed members"
