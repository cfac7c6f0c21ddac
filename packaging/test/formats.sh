# shellcheck shell=bash
# The steps that test what is built beside the Debian packages. run.sh reads this file.

checksums_cover_all_files() (
    cd "${packages:?}" || return
    sha256sum --check --strict SHA256SUMS
    diff <(cut -d ' ' -f 3 SHA256SUMS | sort) <(find . -type f -not -name SHA256SUMS -printf '%P\n' | sort)
)

bills_name_the_cryptographic_libraries() {
    local libraries='[.components[].purl // empty | capture("/(?<name>aws-lc-sys|openssl-src|rustls)@[0-9]").name] | join(" ")'
    prints '^aws-lc-sys openssl-src rustls$' jq -r "$libraries" "$packages"/keyraft-[0-9]*-glibc.cdx.json
    prints '^aws-lc-sys rustls$' jq -r "$libraries" "$packages"/keyraft-pkcs11-*-glibc.cdx.json
}

# Debian's rpm runs the scripts, but knows none of the installed packages.
rpms_install_upgrade_and_keep_the_keys() {
    local before rpm='rpm --nodeps' main_pid='systemctl show --property MainPID --value keyraft'
    local path=/usr/lib64/pkcs11/libkeyraft_pkcs11.so
    [[ ${suite:?} != bookworm ]] || rpm+=' --force-debian'
    boot b
    cp "$packages"/*.rpm "${work:?}/b/root/root/"
    on b 'apt install -y --no-install-recommends rpm && rm -r /etc/keyraft /var/lib/keyraft && userdel keyraft && groupdel keyraft-pkcs11'
    prints "run 'keyraft setup'" on b "$rpm --install ./*.rpm"
    on b "$rpm --verify keyraft keyraft-pkcs11 && keyraft setup --new-group --no-recovery-key && keyraft key create ec:p256 --label web"
    on b keyraft key show web --pem >"$work/web.pem"
    before=$(on b "$main_pid")
    # This runs the scripts with the arguments of an upgrade.
    on b "$rpm --reinstall ./*.rpm && test ! -e /proc/$before && systemctl is-enabled keyraft"
    sign b PKCS11_MODULE_PATH=$path
    on b "$rpm --erase keyraft keyraft-pkcs11"
    prints '^0$' on b "$main_pid"
    prints '^$' on b 'find /usr /etc/systemd -name "*keyraft*"'
    on b "$rpm --install ./*.rpm && systemctl enable --now keyraft"
    sign b PKCS11_MODULE_PATH=$path
    on b "$rpm --erase keyraft keyraft-pkcs11"
}

archives_install_as_the_manual_says() {
    cp "$packages"/*-glibc.tar.gz "$work/b/root/root/"
    on b 'rm -r /etc/keyraft /var/lib/keyraft && userdel keyraft && groupdel keyraft-pkcs11'
    on b "$(sed -n '/^for archive/,/^systemd-sysusers/p' docs/how-to/install-by-hand.md)"
    on b 'keyraft setup --new-group --no-recovery-key && keyraft key create ec:p256 --label web'
    on b keyraft key show web --pem >"$work/web.pem"
    sign b
    shut_down b
}
