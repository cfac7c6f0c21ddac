#!/usr/bin/env bash
# Simulates every service mode with every access: all faults with `serve` and `fence`, 32 members, and a year.
# Arguments: the program jepsen-lite, and a directory for reports. SEEDS is the number of seeds for each combination.
set -euo pipefail
program=$1 out=$2

for service_mode in balanced active-passive distributed; do
    for access in list host-config address addresses; do
        echo "== $service_mode, $access"
        service=(--service-mode "$service_mode" --access "$access")
        run=("$program" run --rung sim "${service[@]}" --time 10 --out "$out")
        for mode in serve fence; do
            "${run[@]}" --mode "$mode" --nemesis all --seed "1..${SEEDS:-200}"
        done
        "${run[@]}" --mode fence --nemesis kill,pause,partition --members 32 --clients 3
        "$program" year "${service[@]}"
    done
done
