#!/usr/bin/env bash
# Tests the packages, `keyraft setup`, the first commands of the README, and the container image. Requires root.
# `make test-packages` runs it.
#
#   packaging/test/run.sh BINARIES [bookworm|trixie]
#
# The second argument is the Debian release on which they are installed, by default that of this machine.
# BINARIES has the program and the module. KEYRAFT_EARLIER_PACKAGES names a directory with the packages of an earlier
# release, which are upgraded. Without it, they are the present ones with a lower version.
set -euo pipefail
[[ $# -eq 1 || $# -eq 2 ]] || { echo "usage: $0 BINARIES [bookworm|trixie]" >&2; exit 2; }
if [[ $(id -u) -ne 0 ]]; then
    [[ ${KEYRAFT_SKIP_ROOT_TESTS:-} == 1 ]] && { echo "skipped, since KEYRAFT_SKIP_ROOT_TESTS=1: the packages need root"; exit 0; }
    echo "the test of the packages needs root: run as root, or set KEYRAFT_SKIP_ROOT_TESTS=1" >&2
    exit 1
fi

# The test runs in namespaces, so that its processes and mounts end with it. Only these directories have to be deleted.
if [[ $$ -ne 1 ]]; then
    cgroups=$(findmnt --noheadings --first-only --types cgroup2 --output TARGET) || {
        echo "systemd needs control groups of version 2, which this machine has not mounted" >&2
        exit 1
    }
    work=$(mktemp -d /var/tmp/keyraft-packages.XXXXXX)
    cgroup=$(mktemp -d "$cgroups$(sed -n 's/^0:://p' /proc/self/cgroup)/keyraft-packages.XXXXXX")
    trap 'rm -rf --one-file-system "$work"; find "$cgroup" -depth -type d -delete' EXIT
    work=$work cgroups=$cgroups cgroup=/sys/fs/cgroup${cgroup#"$cgroups"} \
        unshare --mount --pid --fork --kill-child --mount-proc "$0" "$@" </dev/null
    exit
fi

binaries=$(realpath "$1")
own_suite=$(. /etc/os-release && echo "$VERSION_CODENAME")
suite=${2:-$own_suite}
earlier=${KEYRAFT_EARLIER_PACKAGES:+$(realpath "$KEYRAFT_EARLIER_PACKAGES")}
cd "$(dirname "$0")/../.."
packages=$work/packages
chmod 755 "$work"
# systemd-nspawn and crun do not work with a mixture of both versions of control groups.
[[ $cgroups == /sys/fs/cgroup ]] || mount --bind "$cgroups" /sys/fs/cgroup
for dir in /run/netns /run/systemd/nspawn /run/crun; do mount --mkdir -t tmpfs tmpfs "$dir"; done

. packaging/platforms.sh
. packaging/test/steps.sh
. packaging/test/machines.sh
. packaging/test/packages.sh
. packaging/test/formats.sh
. packaging/test/manual.sh
. packaging/test/image.sh

step build_packages
step packages_follow_debian_policy
step links_of_the_packaged_manual_work
step checksums_cover_all_files
step bills_name_the_cryptographic_libraries
step boot_machines
step readme_leads_to_a_signature
step member_is_confined
step timer_writes_and_prunes_backups
step only_the_applications_group_signs
step applications_survive_their_own_member
step setup_leaves_a_member_unchanged
step purge_keeps_the_keys
step setup_continues_after_failures
step setup_takes_existing_secrets
step setup_asks_on_a_terminal
step manual_replaces_a_dead_member
step manual_restores_a_backup
step setup_opens_the_sandbox_for_the_token
step peers_form_a_group
step upgrade_restarts_the_member
step rpms_install_upgrade_and_keep_the_keys
step archives_install_as_the_manual_says
step build_image
step image_has_the_modules
step containers_form_a_group
