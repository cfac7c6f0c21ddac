# Machines for the tests: minimal Debian systems that boot systemd in systemd-nspawn, each in a network namespace.
# They reach each other by name, root logs in by ssh, and apt installs from a cache. run.sh reads this file.

hosts=(a b c)

# The address of a machine or a container.
address() {
    local -A numbers=([a]=1 [b]=2 [c]=3 [one]=11 [two]=12)
    echo "10.74.0.${numbers[$1]}"
}

# Creates the system that all machines start from. apt has downloaded these packages, but not installed them.
create_base() {
    local sources host base=$work/base
    # Uses the package sources of this machine, which may be a local mirror.
    sources=$(find /etc/apt/sources.list.d -name 'debian.sources' -print -quit)
    sources=${sources:-/etc/apt/sources.list}
    sed "s/$own_suite/$suite/g" "$sources" >"$work/${sources##*/}"
    mmdebstrap --quiet --variant=apt --include=systemd-sysv,openssh-server --skip=cleanup/apt,download/empty \
        --dpkgopt=force-unsafe-io --aptopt='Acquire::Languages "none"' \
        --customize-hook="chroot \"\$1\" apt-get install -qq --download-only $*" \
        "$suite" "$base" "$work/${sources##*/}"
    mkdir -p "$base/root/.ssh"
    ssh-keygen -q -t ed25519 -N '' -f "$base/root/.ssh/id_ed25519"
    cp "$base/root/.ssh/id_ed25519.pub" "$base/root/.ssh/authorized_keys"
    echo "* $(cat "$base/etc/ssh/ssh_host_ed25519_key.pub")" >"$base/root/.ssh/known_hosts"
    for host in "${hosts[@]}"; do echo "$(address "$host") $host"; done >"$base/etc/hosts"
    : >"$base/etc/resolv.conf"
    rm -f "$base/etc/hostname"
}

# Creates a network namespace for each name. A bridge connects them.
create_network() {
    local name
    ip netns add hub
    ip -n hub link add bridge up type bridge
    for name in "$@"; do
        ip netns add "$name"
        ip -n hub link add "to-$name" up master bridge type veth peer name eth0 netns "$name"
        ip -n "$name" address add "$(address "$name")/24" dev eth0
        ip -n "$name" link set eth0 up
        ip -n "$name" link set lo up
    done
}

# Boots a machine. It keeps the files of its last boot.
boot() {
    local dir=$work/$1
    if [[ ! -d $dir ]]; then
        mkdir -p "$dir"/{upper,work,root}
        mount -t overlay overlay -o "lowerdir=$work/base,upperdir=$dir/upper,workdir=$dir/work" "$dir/root"
    fi
    (
        echo $BASHPID >"$dir/pid"
        # Each systemd manages the control groups below its own.
        echo $BASHPID >"$(mktemp -d "$cgroup/$1.XXXXXX")/cgroup.procs"
        SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 SYSTEMD_NSPAWN_LOCK=0 exec systemd-nspawn --quiet --boot --directory "$dir/root" \
            --machine "$1" --register no --keep-unit --network-namespace-path "/run/netns/$1" --resolv-conf off \
            --link-journal no --console read-only
    ) >"$dir/console" 2>&1 </dev/null &
    eventually on "$1" systemctl is-active --quiet ssh
}

# Shuts a machine down.
shut_down() {
    local pid
    pid=$(cat "$work/$1/pid")
    kill "$pid"
    eventually test ! -e "/proc/$pid"
}

# On a terminal, commands that cannot be undone would ask.
if [ -t 0 ]; then exec </dev/null; fi

# Runs a command line as root on a machine, in root's home directory.
on() {
    local pid init
    pid=$(cat "$work/$1/pid") && init=$(pgrep --parent "$pid" --exact systemd) || return
    shift
    timeout --foreground 300 nsenter --target "$init" --all env -i --chdir=/root HOME=/root PATH=/usr/sbin:/usr/bin \
        DEBIAN_FRONTEND=noninteractive bash -euo pipefail -c "$*"
}

# What the machines and containers have logged, after a failure.
print_logs() {
    local host
    for host in "${hosts[@]}"; do
        [[ -d $work/$host ]] || continue
        echo "== machine $host"
        on "$host" journalctl --unit keyraft --lines 30 --no-pager || tail -n 5 "$work/$host/console"
    done
    find "$work" -maxdepth 1 \( -name one.log -o -name two.log \) -exec tail --verbose -n 30 {} +
}
