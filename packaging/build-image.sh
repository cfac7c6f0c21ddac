#!/usr/bin/env bash
# Builds the container image without a registry, from the package keyraft, the archives of the module and Debian's C
# library. `make image` runs it.
#
#   packaging/build-image.sh PACKAGES
#
# It writes PACKAGES/keyraft-image.tar, which `podman load` and `docker load` read.
set -euo pipefail
[[ $# -eq 1 ]] || { echo "usage: $0 PACKAGES" >&2; exit 2; }
packages=$(realpath "$1")
package=$(ls "$packages"/keyraft_*.deb)
version=$(dpkg-deb --field "$package" Version)
name=localhost/keyraft:${version%-*}
# It is the same in every build, so that a new image can read the volume of an earlier one.
user=7400

umask 022
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir -p root/{etc,tmp,usr/lib,usr/lib64,var/lib/dpkg/status.d}
ln -s usr/lib usr/lib64 root
chmod 1777 root/tmp
apt-get download -qq -o APT::Sandbox::User=root libc6 libgcc-s1
for file in ./*.deb "$package"; do
    dpkg-deb --fsys-tarfile "$file" | tar --extract --keep-directory-symlink --directory root
    # Scanners for vulnerabilities read this directory in images without dpkg.
    dpkg-deb --field "$file" >"root/var/lib/dpkg/status.d/$(dpkg-deb --field "$file" Package)"
done
rm -r root/usr/lib/*/gconv root/usr/share/man
# `keyraft copy-module` gives them to the containers of applications.
for libc in glibc musl; do
    archive=$packages/keyraft-pkcs11-${version%-*}-$(dpkg-deb --field "$package" Architecture)-$libc.tar.gz
    if [[ $libc == musl && ! -e $archive ]]; then
        echo "warning: the image has no module for musl, because the packages were built without one" >&2
        continue
    fi
    mkdir -p root/usr/lib/keyraft/modules/$libc
    tar --extract --file "$archive" --directory root/usr/lib/keyraft/modules/$libc --strip-components 1 --wildcards '*.so'
done
cp -L /etc/os-release root/etc/
printf '%s\n' 'root:x:0:0::/:/nonexistent' "keyraft:x:$user:$user::/var/lib/keyraft:/nonexistent" >root/etc/passwd
printf '%s\n' 'root:x:0:' "keyraft:x:$user:" >root/etc/group
tar --create --file root.tar --numeric-owner --owner 0 --group 0 --directory root .
mkdir -m 700 root/var/lib/keyraft
tar --append --file root.tar --numeric-owner --owner $user --group $user --directory root ./var/lib/keyraft

# With a store of its own, the build does not change the images of this machine.
podman() { command podman --root "$work/store" --runroot "$work/run" --storage-driver vfs --events-backend none "$@"; }
# One volume holds the configuration and the data, so that neither can be lost without the other.
podman import --quiet \
    --change "USER $user:$user" \
    --change 'ENV PATH=/usr/bin' \
    --change 'ENV KEYRAFT_MEMBER_CONFIG=/var/lib/keyraft/config/keyraft.toml' \
    --change 'ENV KEYRAFT_DATA=/var/lib/keyraft/data' \
    --change 'VOLUME /var/lib/keyraft' \
    --change 'EXPOSE 7400' \
    --change 'ENTRYPOINT ["/usr/bin/keyraft"]' \
    --change 'CMD ["setup", "--serve"]' \
    root.tar "$name" >/dev/null
rm -f "$packages/keyraft-image.tar"
podman save --quiet --output "$packages/keyraft-image.tar" "$name"
cd "$packages"
sed -i '/ keyraft-image.tar$/d' SHA256SUMS
sha256sum keyraft-image.tar >>SHA256SUMS
echo "$packages/keyraft-image.tar"
