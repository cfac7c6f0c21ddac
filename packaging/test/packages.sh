# The steps that test the packages. Each starts with what the previous one has left. run.sh reads this file.

module=/usr/lib/$(dpkg-architecture --query DEB_HOST_MULTIARCH)/pkcs11/libkeyraft_pkcs11.so
drop_ins=/etc/systemd/system/keyraft.service.d

build_packages() {
    local provider=
    [[ $suite == bookworm ]] || provider='pkcs11-provider p11-kit-modules'
    # It mostly waits for downloads, so it runs until the machines need it.
    create_base libengine-pkcs11-openssl openssl softhsm2 rpm "$provider" >"$work/base.log" 2>&1 &
    base_job=$!
    packaging/build-packages.sh "$binaries" "$packages"
    [[ -n $earlier ]] || repackage_with_lower_version
}

repackage_with_lower_version() {
    local file
    earlier=$work/earlier
    mkdir "$earlier"
    for file in "$packages"/*.deb; do
        dpkg-deb --raw-extract "$file" "$work/unpacked"
        sed -i 's/^Version: .*/&~earlier/' "$work/unpacked/DEBIAN/control"
        dpkg-deb -Znone --build "$work/unpacked" "$earlier"
        rm -r "$work/unpacked"
    done
}

packages_follow_debian_policy() {
    # Its errors include binaries that are not stripped.
    lintian --fail-on error "$packages"/*.deb
    local path
    for path in lib/sysusers.d/keyraft.conf lib/tmpfiles.d/keyraft.conf share/man/man1/keyraft{,-setup,-key-create}.1.gz \
        share/bash-completion/completions/keyraft share/zsh/vendor-completions/_keyraft \
        share/fish/vendor_completions.d/keyraft.fish share/keyraft/monitoring/{alerts.yml,grafana-dashboard.json} \
        share/doc/keyraft/examples/keyraft.toml $(find docs -type f -printf 'share/doc/keyraft/%p\n'); do
        echo "./usr/$path"
    done | sort >"$work/expected"
    dpkg-deb --fsys-tarfile "$packages"/keyraft_*.deb | tar --list | sort >"$work/packaged"
    prints '^$' comm -23 "$work/expected" "$work/packaged"
    prints "\\.$module" dpkg-deb --contents "$packages"/keyraft-pkcs11_*.deb
    for path in "$packages"/keyraft{,-pkcs11}-dbgsym_*.ddeb; do
        prints 'usr/lib/debug/\.build-id/.*\.debug' dpkg-deb --contents "$path"
    done
}

links_of_the_packaged_manual_work() {
    local package page link count=0
    for package in "$packages"/*.deb; do dpkg-deb --extract "$package" "$work/manual"; done
    while read -r page; do
        while read -r link; do
            [[ -e "$(dirname "$page")/$link" ]] || { echo "$page links to $link, which is not packaged" >&2; return 1; }
            count=$((count + 1))
        done < <(grep -oP '\]\(\K(?!https?://)[^#)]+' "$page")
    done < <(find "$work/manual" -name '*.md')
    ((count > 500))
    test -f "$work/manual$(grep -oP '^Documentation=.*file://\K\S+' packaging/keyraft.service)"
    rm -r "$work/manual"
}

boot_machines() {
    local host
    wait "$base_job" || fail "no minimal system was created: $(cat "$work/base.log")"
    create_network "${hosts[@]}" one two
    for host in "${hosts[@]}"; do boot "$host"; done
    cp "$packages"/keyraft*deb "$work/a/root/root/"
}

# Signs with the key `web` on a machine, and verifies the signature with its public key. The arguments precede openssl.
sign() {
    local host=$1
    shift
    on "$host" "$* openssl dgst -engine pkcs11 -keyform engine -sign 'pkcs11:token=${label:-keyraft};object=web;pin-source=/etc/keyraft/user-pin' \
        /etc/os-release" >"$work/signature" &&
        openssl dgst -verify "$work/web.pem" -signature "$work/signature" "$work/base/usr/lib/os-release"
}

# True if a machine's member sees this number of members, and all are in sync.
has_members_in_sync() {
    local status
    # The exit code also depends on the redundancy.
    status=$(on "$1" keyraft status 2>&1) || true
    [[ $status == *"$2 of $2 member"*" in sync"* ]] || { echo "$status"; return 1; }
}

readme_leads_to_a_signature() {
    local commands begun=$EPOCHREALTIME
    commands=$(sed -n '/^## Install$/,/^```$/p' README.md | sed '1,/^```sh$/d;$d')
    [[ $(wc -l <<<"$commands") -eq 5 ]] || fail "the README does not have five commands: $commands"
    # As the README says for older systems.
    if [[ $suite == bookworm ]]; then
        commands=${commands/pkcs11-provider p11-kit-modules/libengine-pkcs11-openssl}
        commands=${commands/-provider pkcs11 -provider default/-engine pkcs11 -keyform engine}
    fi
    on a "$commands" | tee "$work/readme.log"
    sed -n '/BEGIN PRIVATE KEY/,/END PRIVATE KEY/p' "$work/readme.log" | on a 'umask 077; cat >recovery.key'
    # The time is not asserted, because it depends on the load of this machine.
    echo "the five commands of the README took $((${EPOCHREALTIME%[.,]*} - ${begun%[.,]*})) s" >&3
    on c keyraft key show web --pem | sed -n '/BEGIN PUBLIC KEY/,/END PUBLIC KEY/p' >"$work/web.pem"
    openssl dgst -verify "$work/web.pem" -signature "$work/a/root/root/signature" "$work/base/usr/lib/os-release"
    eventually has_members_in_sync a 3
    on a apt install -y libengine-pkcs11-openssl
    # Only a group with a recovery key has backups.
    on a 'keyraft backup create keys.backup && openssl pkey -in recovery.key -pubout | cmp - /etc/keyraft/recovery.pem'
}

member_is_confined() {
    local pid='$(systemctl show --property MainPID --value keyraft)'
    prints '^keyraft$' on a "stat --format %U /proc/$pid/"
    prints 'CapBnd:.0{16}.*NoNewPrivs:.1.Seccomp:.2' on a "cat /proc/$pid/status"
    refuses 1 'Read-only file system' on a "nsenter --target $pid --mount touch /etc/keyraft/new"
    on a systemd-analyze verify --man=no keyraft.service
    on a systemd-analyze security --offline true --threshold 20 keyraft.service
    diff - <(on a 'cd /etc/keyraft && find . /var/lib/keyraft -printf "%p %u:%g %m\n" -path /var/lib/keyraft -prune | sort') <<'END'
. root:root 755
./client keyraft:keyraft-pkcs11 2750
./client.toml root:root 777
./client/authority.pem keyraft:keyraft-pkcs11 640
./client/certificate.pem root:keyraft-pkcs11 640
./client/client.toml keyraft:keyraft-pkcs11 640
./client/key.pem root:keyraft-pkcs11 640
./domain-secret keyraft:keyraft 600
./keyraft.toml root:root 644
./recovery.pem root:root 644
./setup-options root:root 600
./so-pin root:root 600
./token-pin keyraft:keyraft 600
./token-so-pin root:root 600
./user-pin root:keyraft-pkcs11 640
/var/lib/keyraft keyraft:keyraft 700
END
    refuses 1 '^$' on b 'ls /etc/keyraft | grep -x -e recovery.key -e so-pin'
    refuses 1 '^0$' on a 'journalctl | grep --count --fixed-strings $(printf -- "-f %s " /etc/keyraft/{*-pin,domain-secret})'
}

timer_writes_and_prunes_backups() {
    local host
    for host in "${hosts[@]}"; do
        on "$host" 'systemctl is-enabled keyraft-backup.timer && systemctl is-active keyraft-backup.timer'
    done
    on a systemd-analyze verify --man=no keyraft-backup.timer keyraft-backup.service
    on a 'echo BACKUP_KEEP=2 >/etc/keyraft/backup.env'
    for _ in 1 2 3; do on a systemctl start keyraft-backup.service; done
    prints '^2$' on a 'ls /var/lib/keyraft-backup | wc -l'
    on a 'ls /var/lib/keyraft-backup/* | xargs -n 1 keyraft backup verify --ask-group'
    on a rm -r /etc/keyraft/backup.env /var/lib/keyraft-backup
}

as_application='setpriv --reuid app --regid app --init-groups env HOME=/nonexistent'

only_the_applications_group_signs() {
    on a useradd --user-group app
    refuses 1 . sign a "$as_application"
    refuses 4 root on a "$as_application keyraft setup --new-group"
    on a usermod -aG keyraft-pkcs11 app
    sign a "$as_application"
}

# The client of the first machine was added when the group had one member. Its application has no cache.
applications_survive_their_own_member() {
    eventually on a "grep $(address c) /etc/keyraft/client.toml"
    on a systemctl stop keyraft
    sign a "$as_application"
    shut_down a
    boot a
    eventually has_members_in_sync a 3
}

setup_leaves_a_member_unchanged() {
    local before files='find /etc/keyraft -type f -not -name authority.pem | sort | xargs sha256sum'
    before=$(on a "$files")
    prints 'Nothing was changed' on a keyraft setup --new-group
    refuses 4 'already configures a member' on a keyraft setup --new-group --label other
    prints 'Nothing was changed' on a 'keyraft invite --with-secrets >invitation; keyraft setup --join invitation'
    refuses 4 'contains a member that' on a keyraft --config /root/other/keyraft.toml setup --new-group
    [[ $(on a "$files") == "$before" ]]
}

purge_keeps_the_keys() {
    on c apt remove -y keyraft keyraft-pkcs11
    prints '^inactive$' on c systemctl show --property ActiveState --value keyraft
    prints '/etc/keyraft was kept.*/var/lib/keyraft was kept' on c apt purge -y keyraft
    prints '^$' on c 'find /usr /etc -name "*keyraft*" -not -path /etc/keyraft -prune -not -path "/etc/keyraft/*"'
    on c 'apt install -y ./keyraft*.deb && systemctl enable --now keyraft'
    eventually has_members_in_sync c 3
    on c 'keyraft key sign web --in /etc/os-release --at m3 --out /dev/null'
}

# Removes the member of a machine from its group, and deletes its files, as docs/how-to/install.md describes.
remove_member() {
    on "$1" systemctl disable --now keyraft keyraft-backup.timer
    eventually on a keyraft member remove "$2" --machine off
    on "$1" 'rm -r /etc/keyraft /var/lib/keyraft'
    on a keyraft member remove "$2" --machine wiped
}

# The machine c joins again, with SoftHSM.
setup_continues_after_failures() {
    local join='keyraft setup --join - --module /usr/lib/softhsm/libsofthsm2.so --token-label c'
    remove_member c m3
    eventually on a "! grep $(address c) /etc/keyraft/client.toml"
    on c 'apt install -y softhsm2 libengine-pkcs11-openssl openssl'

    refuses 2 'create a group or join one' on c keyraft setup
    on a keyraft invite >"$work/plain"
    on a keyraft invite --with-secrets >"$work/invitation"
    refuses 2 'does not contain the secret' on c "$join" <"$work/plain"
    refuses 2 invitation on c "$join" < <(head --bytes -10 "$work/invitation")
    refuses 2 advertise on c "$join --advertise 0.0.0.0" <"$work/invitation"
    prints '^$' on c ls -A /etc/keyraft

    # The token is created, and the group refuses the secret.
    on c '(umask 077; echo this is not the right secret >wrong)'
    refuses 4 "SupplementaryGroups=softhsm.*added the user keyraft to the group softhsm.*not created.*'keyraft setup' again" \
        on c "$join --domain-secret-file wrong" <"$work/plain"
    # The member is created, and does not find its token for a reason that no trial can show.
    on c "cat >$drop_ins/broken.conf" <<'END'
[Service]
ExecStart=
ExecStart=env SOFTHSM2_CONF=/nonexistent keyraft serve
END
    refuses 7 'waits for its token.*journalctl -u keyraft' on c "$join" <"$work/invitation"
    refuses 4 'has created a member' on c keyraft setup --new-group
    on c "systemctl stop keyraft && rm $drop_ins/broken.conf && systemctl daemon-reload"
    prints "'c' is set up as m4" on c keyraft setup
    eventually has_members_in_sync c 3
    sign c
}

# Another group on the machine c, with a token, a PIN and a recovery key that exist already.
setup_takes_existing_secrets() {
    local keyraft='keyraft --config /srv/own/keyraft.toml'
    on c 'umask 077; echo token-1234 >token-pin; echo group-1234 >group-pin; openssl genrsa 2048 | openssl rsa -pubout >mine.pem
        setpriv --reuid keyraft --regid keyraft --init-groups softhsm2-util --init-token --free --label own --pin token-1234 --so-pin 5678'
    # An attempt with the wrong PIN writes a recovery key, which the next one must neither use nor delete.
    on c "! $keyraft setup --new-group --recovery-key-out first.key --data /srv/nested/data --listen 127.0.0.1:7500 \
        --module /usr/lib/softhsm/libsofthsm2.so --token-label own --token-pin-file group-pin"
    on c "$keyraft setup --new-group --data /srv/nested/data --listen 127.0.0.1:7500 --metrics 127.0.0.1:9464 --recovery-key mine.pem \
        --module /usr/lib/softhsm/libsofthsm2.so --token-label own --token-pin-file token-pin --group-pin-file group-pin"
    on c 'cmp mine.pem /srv/own/recovery.pem && test ! -e /srv/own/recovery.key -a ! -e /srv/own/token-so-pin'
    on c test -s first.key
    prints '^group-1234$' on c cat /srv/own/user-pin
    prints '^metrics = "127.0.0.1:9464"$' on c grep ^metrics /srv/own/keyraft.toml
    on c "systemd-run --unit own --setenv KEYRAFT_NEW_GROUP= --setenv KEYRAFT_JOIN= $keyraft setup --serve"
    eventually on c "$keyraft backup create own.backup"
    prints '^keyraft$' on c 'stat --format %U /proc/$(systemctl show --property MainPID --value own)/'
    on c systemctl stop own
}

# The machine b joins again, and its invitation is pasted.
setup_asks_on_a_terminal() {
    remove_member b m2
    { printf 'maybe\njoin\n'; on a keyraft invite --with-secrets; printf 'second\n\n'; } >"$work/answers"
    prints "Name of this member \\[b\\].*'second' is set up as m5 .* at $(address b):7400" \
        on b 'script --quiet --return --command "keyraft setup" /dev/null' <"$work/answers"
    eventually has_members_in_sync b 3

    # Another user creates a group in directories of its own, without systemd.
    printf 'new\n\nlocalhost:7500\ntrial\nno\n' >"$work/answers"
    prints "of group 'trial' at localhost:7500.*Start the member" on a "install -d -o app /srv/trial && $as_application \
        script --quiet --return --command 'keyraft --config /srv/trial/k.toml setup --data /srv/trial/data' /dev/null" <"$work/answers"
    on a 'test -e /srv/trial/client.toml -a ! -e /srv/trial/recovery.key'
}

# A new group on the machine c, with SoftHSM's files in a home directory, which the unit hides.
setup_opens_the_sandbox_for_the_token() {
    local slot setup='keyraft setup --new-group --no-recovery-key --module /usr/lib/softhsm/libsofthsm2.so' variable=SOFTHSM2_CONF=/home/hsm/conf
    local reset='systemctl stop keyraft && rm -rf /etc/keyraft /var/lib/keyraft'
    on c "$reset && install -d /home/hsm && install -d -o keyraft '/home/hsm/my tokens' /home/hsm/unused
        echo 'directories.tokendir = /home/hsm/my tokens' | install -m 644 /dev/stdin /home/hsm/conf
        printf '[Service]\nExecStart=sleep infinity\n' >/run/systemd/system/pkcsslotd.service && systemctl start pkcsslotd
        umask 077; echo token-1234 >right; echo wrong-1234 >wrong"
    slot=$(on c "$variable runuser -u keyraft -- softhsm2-util --init-token --free --label hidden --pin token-1234 --so-pin 5678")
    setup+=" --token-slot ${slot##* }"
    # The service does not have the variables of root's shell.
    refuses 8 'no token matches.*--token-env' on c "$variable $setup --token-pin-file right"
    setup+=" --token-env $variable"
    refuses 8 'refuses the PIN' on c "$setup --token-pin-file wrong"
    refuses 8 'not tried again' on c "$setup --token-pin-file wrong"
    refuses 4 'sudo -u keyraft' on c keyraft token check
    prints '^root:keyraft 640.keyraft:keyraft 600$' on c 'stat --format "%U:%G %a" /etc/keyraft/keyraft.toml /var/lib/keyraft/refused-pins'
    refuses 8 CKR_ARGUMENTS_BAD on c "$setup --token-pin-file right --token-initialize-args-file wrong"
    prints '^root:keyraft 640$' on c 'stat --format "%U:%G %a" /etc/keyraft/keyraft.toml'
    on c "test ! -e /var/lib/keyraft/identity -a ! -e $drop_ins/50-keyraft-setup.conf"

    prints "wrote $drop_ins/50-keyraft-setup.conf.*is set up as m1" on c "$setup --token-pin-file right"
    diff - <(on c "grep -v '^#' $drop_ins/50-keyraft-setup.conf") <<'END'
[Unit]
After=pkcsslotd.service
[Service]
ReadWritePaths="-/home/hsm/my tokens"
ProtectHome=read-only
END
    on c keyraft key create ec:p256 --label web
    prints '^$' on c 'systemctl list-units --all --no-legend "keyraft-*" | sed /keyraft-backup/d; find /run/systemd/system -name "keyraft*"'
    # The next member does not inherit the permissions.
    on c "$reset && keyraft setup --new-group --no-recovery-key"
    prints '^yes$' on c systemctl show --property ProtectHome --value keyraft
}

# A new group of all machines, which run the same command.
peers_form_a_group() {
    local host job jobs=()
    local setup='keyraft setup --peers a,b,c --join-secret-file join-secret --no-recovery-key --rejoin'
    for host in "${hosts[@]}"; do
        on "$host" 'systemctl stop keyraft && rm -r /etc/keyraft /var/lib/keyraft
            umask 077; echo a-secret-that-all-three-machines-have >join-secret'
    done
    for host in "${hosts[@]}"; do
        on "$host" "$setup" &
        jobs+=($!)
    done
    for job in "${jobs[@]}"; do wait "$job"; done
    for host in "${hosts[@]}"; do eventually has_members_in_sync "$host" 3; done
    prints 'Nothing was changed' on b "$setup"
    refuses 1 refused on b ': </dev/tcp/127.0.0.1/9464'
    on b "$setup --metrics 127.0.0.1:9464"
    eventually on b ': </dev/tcp/127.0.0.1/9464'
    eventually has_members_in_sync a 3
    on a keyraft member leave c --yes
    eventually has_members_in_sync a 2
    on c "$setup"
    eventually has_members_in_sync c 3
}

# A new group on the machine b, with the earlier packages.
upgrade_restarts_the_member() {
    local before version label=upgraded
    version=$(dpkg-deb --field "$packages"/keyraft_*.deb Version)
    shut_down a
    shut_down c
    on b 'apt purge -y keyraft keyraft-pkcs11 && rm -r /etc/keyraft /var/lib/keyraft && mkdir earlier'
    cp "$earlier"/keyraft*.deb "$work/b/root/root/earlier/"
    prints "run 'keyraft setup'" on b 'apt install -y ./earlier/*.deb libengine-pkcs11-openssl openssl'
    on b keyraft recovery-key create --out vault
    prints 'Add members' on b keyraft setup --new-group --recovery-key vault/recovery.pem --label $label
    on b keyraft key create ec:p256 --label web
    on b keyraft key show web --pem | sed -n '/BEGIN PUBLIC KEY/,/END PUBLIC KEY/p' >"$work/web.pem"
    sign b
    before=$(on b systemctl show --property MainPID --value keyraft)

    # The packages of the last release have the present version until that is raised.
    on b 'apt install -y --reinstall ./keyraft*.deb'
    prints "^$version$version\$" on b "dpkg-query --show --showformat '\${Version}' keyraft keyraft-pkcs11"
    refuses 1 '^$' on b test -e "/proc/$before"
    prints '^/usr/bin/keyraft$' on b 'readlink /proc/$(systemctl show --property MainPID --value keyraft)/exe'
    sign b
    on b keyraft key create aes:256 --label after

    prints '^$' on b 'apt purge -y keyraft keyraft-pkcs11 >/dev/null 2>&1 && dpkg --get-selections "keyraft*" 2>/dev/null'
    shut_down b
}
