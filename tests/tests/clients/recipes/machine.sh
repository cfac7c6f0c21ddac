# The first process in the namespaces of a recipe. It installs keyraft as the packages and `keyraft setup` do, and
# waits until its standard input is closed. Then the kernel ends all other processes, and removes the mounts.
# Arguments: the recipe's directory, the program, the module, the directory of the local member, and the root of
# the system that provides the other programs.
own=/run/host$1 program=/run/host$2 module=/run/host$3 member=/run/host$4 system=/run/host$5
umask 022

mount -t tmpfs -o mode=755 tmpfs /run
mount -t tmpfs tmpfs /dev/shm
mkdir -p /run/host /run/lock /run/keyraft /run/overlays
mount --rbind / /run/host
# Containers mount these two files, and an overlay does not show the mounts below it.
cp /etc/hosts /etc/resolv.conf /run/overlays
for dir in etc home opt root srv tmp var usr; do
    mkdir -p /run/overlays/$dir/{upper,work}
    chmod --reference=/$dir /run/overlays/$dir/upper
    mount -t overlay -o lowerdir="$system/$dir",upperdir=/run/overlays/$dir/upper,workdir=/run/overlays/$dir/work overlay /$dir
done
cp --remove-destination /run/overlays/{hosts,resolv.conf} /etc
# `Install` has the machine's own network, in which no package may start its server.
printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d
chmod 755 /usr/sbin/policy-rc.d

# Debug builds are too large to copy them for every recipe.
install_file() {
    install -D /dev/null "$2"
    mount --bind -o ro "$1" "$2"
}
install_file "$program" /usr/bin/keyraft
install_file "$module" /usr/lib/x86_64-linux-gnu/pkcs11/libkeyraft_pkcs11.so
mkdir -p /usr/share/p11-kit/modules
echo 'module: libkeyraft_pkcs11.so' >/usr/share/p11-kit/modules/keyraft.module

groupadd --force --system keyraft-pkcs11
rm -rf /etc/keyraft /root/.config/keyraft
install -d /etc/keyraft /srv/recipe
install -m 640 -g keyraft-pkcs11 "$own"/client/* /etc/keyraft
mount --bind -o ro "$member" /run/keyraft
sed -E 's,= "(data|sock|pin)"$,= "/run/keyraft/\1",' /run/keyraft/keyraft.toml >/etc/keyraft/keyraft.toml
mount --bind "$own/work" /srv/recipe
umount --lazy /run/host

echo ready
# The shell also collects the exit codes of daemons while it waits.
read -r _ || true
