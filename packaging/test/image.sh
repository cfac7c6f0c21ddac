# The steps that test the container image. run.sh reads this file.
# If this machine refuses to run containers, or with KEYRAFT_TEST_CHROOT=1, the root of the image is started by chroot.

podman() {
    command podman --root "$work/store" --runroot "$work/podman" --tmpdir "$work/podman-tmp" --storage-driver vfs \
        --events-backend none --cgroup-manager cgroupfs --runtime crun "$@"
}

# The limits are those of this process, because the machine may not allow podman's higher ones.
run_options=(--cgroups disabled --read-only --cap-drop all --ulimit host)

build_image() {
    packaging/build-image.sh "$packages"
    podman load --quiet --input "$packages/keyraft-image.tar"
    image=$(podman images --format '{{.Repository}}:{{.Tag}}')
    local refusal="KEYRAFT_TEST_CHROOT=1"
    if [[ ${KEYRAFT_TEST_CHROOT:-} != 1 ]] && refusal=$(podman run --rm "${run_options[@]}" --network none "$image" --version 2>&1); then
        runtime=podman
        return
    fi
    echo "no container was run, and the root of the image is started by chroot instead: $refusal" >&3
    runtime=chroot
}

image_has_the_modules() {
    local archive libc root
    root=$(podman image mount "$image")
    for archive in "$packages"/keyraft-pkcs11-*.tar.gz; do
        libc=${archive##*-}
        tar --extract --to-stdout --file "$archive" --wildcards '*.so' |
            cmp - "$root/usr/lib/keyraft/modules/${libc%.tar.gz}/libkeyraft_pkcs11.so"
    done
    checksums_cover_all_files
}

# The words of a field of the image's configuration.
image_config() {
    podman image inspect --format "{{range .Config.$1}}{{.}} {{end}}" "$image"
}

# Replaces this shell with a program in the root of a container. It gets the variables of the image and of $work/NAME.env.
exec_in_chroot() {
    local name=$1 variables
    shift
    mapfile -t variables <"$work/$name.env"
    # shellcheck disable=SC2046 # the words are variables
    exec ip netns exec "$name" env -i $(image_config Env) "${variables[@]}" "$(command -v chroot)" \
        --userspec "$(podman image inspect --format '{{.Config.User}}' "$image")" "$work/$name" "$@"
}

# start_container NAME VARIABLE=VALUE...: starts the default command. The volume of an earlier start is used again.
start_container() {
    local name=$1
    shift
    printf '%s\n' "$@" >"$work/$name.env"
    : >"$work/$name.log"
    if [[ $runtime == podman ]]; then
        podman run --rm --name "$name" --hostname "$name" "${run_options[@]}" --network "ns:/run/netns/$name" \
            --volume "$name:/var/lib/keyraft" --env-file "$work/$name.env" "$image" >>"$work/$name.log" 2>&1 &
    else
        if [[ ! -d $work/$name ]]; then
            cp --archive "$(podman image mount "$image")" "$work/$name"
            mkdir "$work/$name"/{proc,dev}
            mount -t proc proc "$work/$name/proc"
            mount --bind /dev "$work/$name/dev"
        fi
        # shellcheck disable=SC2046 # the words are arguments
        exec_in_chroot "$name" $(image_config Entrypoint) $(image_config Cmd) >>"$work/$name.log" 2>&1 &
    fi
    echo $! >"$work/$name.pid"
}

# Sends SIGTERM. Fails unless the member ends with success.
stop_container() {
    if [[ $runtime == podman ]]; then podman kill --signal TERM "$1"; else kill "$(cat "$work/$1.pid")"; fi
    wait "$(cat "$work/$1.pid")"
}

# Runs keyraft in a container.
in_container() {
    local name=$1
    shift
    if [[ $runtime == podman ]]; then podman exec --interactive "$name" keyraft "$@"; else (exec_in_chroot "$name" keyraft "$@"); fi
}

# True if the member of a container has become ready after this line of its log.
is_ready_after() {
    prints "$2.*KR1702" cat "$work/$1.log"
}

containers_form_a_group() {
    local invitation
    start_container one KEYRAFT_NEW_GROUP=true KEYRAFT_NO_RECOVERY_KEY=true KEYRAFT_NAME=first KEYRAFT_LABEL=containers
    eventually is_ready_after one "'first' is set up as m1 of group 'containers' at $(address one):7400"
    invitation=$(in_container one invite --with-secrets)
    start_container two "KEYRAFT_INVITATION=$invitation" KEYRAFT_NAME=second "KEYRAFT_ADVERTISE=$(address two):7500"
    eventually is_ready_after two "'second' is set up as m2 of group 'containers' at $(address two):7500"
    in_container one key create ec:p256 --label web
    in_container one key show web --pem >"$work/before.pem"

    # New containers with the same variables continue with their volumes.
    stop_container two
    stop_container one
    start_container one KEYRAFT_NEW_GROUP=true KEYRAFT_NO_RECOVERY_KEY=true KEYRAFT_NAME=first KEYRAFT_LABEL=containers
    start_container two "KEYRAFT_INVITATION=$invitation" KEYRAFT_NAME=second "KEYRAFT_ADVERTISE=$(address two):7500"
    eventually is_ready_after one ''
    eventually is_ready_after two ''
    in_container two key sign web --out /var/lib/keyraft/signature <README.md
    in_container two key verify web --signature /var/lib/keyraft/signature <README.md
    in_container two key show web --pem | diff "$work/before.pem" -
    stop_container two
    stop_container one
}
