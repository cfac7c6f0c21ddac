# shellcheck shell=bash
# The steps that follow the manual's procedures to the letter. run.sh reads this file.

# block PAGE HEADING NUMBER: the commands of this block after the heading. PAGE is a path below docs/.
block() {
    awk -v heading="$2" -v wanted="$3" '
        $0 == heading { found = 1 }
        found && /^ *```/ { fences++; next }
        fences == 2 * wanted - 1 { print; printed = 1 }
        END { if (!printed) print "false" }' "docs/$1"
}

replacement() {
    block how-to/recover.md '## Replace a dead member' "$1"
}

move_old_member_away() {
    on "$1" "$(block how-to/recover.md '### Use the old machine again' 1)"
}

join_c_again() {
    move_old_member_away c
    on a "$(replacement 3)"
    eventually has_members_in_sync c "$1"
    sign c
    on c "$(block how-to/recover.md "### Delete the old member's files" 1)"
}

manual_replaces_a_dead_member() {
    on c systemctl stop keyraft
    eventually on a keyraft key create aes:256 --label without-c
    # The member c has joined twice.
    on a "$(replacement 1 | sed s/m3/m4/)"
    join_c_again 3
}

manual_restores_a_backup() {
    on b systemctl stop keyraft
    on c systemctl stop keyraft
    on a install -m 600 /etc/keyraft/user-pin user-pin
    move_old_member_away a
    on a "$(block how-to/recover.md '## Restore the group from a backup' 1)"
    eventually sign a
    on a test ! -e /etc/keyraft/restored/client-b-m2
    on a keyraft client resume --all
    join_c_again 2

    # The same on a terminal, by another user.
    printf 'restore\n/srv/drill/keys.backup\n/srv/drill/recovery.key\ndrill\nlocalhost:7500\n' >"${work:?}/answers"
    on a 'install -d -o app /srv/drill && install -o app -m 600 keys.backup recovery.key /srv/drill'
    prints "backup is intact.*'drill' is set up.*keyraft client resume" on a "${as_application:?} script --quiet --return \
        --command 'keyraft --config /srv/drill/etc/k.toml setup --data /srv/drill/data' /dev/null" <"$work/answers"
}
