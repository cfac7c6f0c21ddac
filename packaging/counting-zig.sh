#!/usr/bin/env bash
# Runs $ZIG for a build that counts its branches. rustc links that with `-u SYMBOL`, and Zig would take the symbol for a file.
arguments=()
while (($#)); do
    if [[ $1 == -u ]]; then
        shift
        arguments+=("-Wl,-u,$1")
    else
        arguments+=("$1")
    fi
    shift
done
exec "$ZIG" "${arguments[@]}"
