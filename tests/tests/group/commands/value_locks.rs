//! `value lock` with real commands, signals and a terminal.

use keyraft_tests::Group;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::commands::shell;

/// `stubborn` is a command with a descendant in another session. Both note SIGTERM, and go on. `ended` checks that they got
/// it, and are gone.
const PREPARATION: &str = r#"
    await() { for _ in $(seq 1200); do if "$@"; then return; fi; sleep 0.05; done; return 1; }
    exits() { expected=$1; shift; code=0; "$@" || code=$?; test $code = $expected; }
    queued() { test $($K value list 'job#lock-' | grep -c '^job#') = $1; }
    gone() { ! grep -qs '^State:.[^Z]' /proc/$(cat $1)/status; }
    cat >stubborn <<'END'
trap "touch $1.term" TERM
if [ $1 = command ]; then setsid sh stubborn descendant & fi
echo "$KEYRAFT_LOCK" >lock; echo $$ >$1.new; mv $1.new $1.pid
for _ in $(seq 1200); do sleep 0.1 || true; done
END
    stubborn() {
        rm -f *.pid *.term; $K value lock job --life 8 -- sh stubborn command 2>error & holder=$!
        await test -e command.pid -a -e descendant.pid
    }
    ended() { gone command.pid; gone descendant.pid; test -e command.term -a -e descendant.term; }
"#;

async fn check(group: &Group, script: &str) {
    shell(group, &format!("{PREPARATION}{script}")).await;
}

#[tokio::test]
async fn commands_take_turns_with_growing_tokens_and_keep_their_exit_codes() {
    let script = r#"
        printf 0 | $K value put count
        cat >increment <<'END'
mkdir inside; echo $KEYRAFT_FENCING_TOKEN >>tokens
echo $(($($K value get count) + 1)) | $K value put count --holding "$KEYRAFT_LOCK"
rmdir inside
END
        $K operator add ann --out ann; jobs=
        for how in "" "" "--operator ann" "--operator ann" ""; do
            $K $how value lock job -- sh -e increment & jobs="$jobs $!"
        done
        for job in $jobs; do wait $job; done
        test $($K value get count) = 5; sort -cnu tokens

        test "$(echo in | $K --json value lock job -- sh -c 'cat; echo "$1"' sh '--a b')" = "$(printf 'in\n--a b')"
        exits 42 $K value lock job -- sh -c 'exit 42'
        exits 137 $K value lock job -- sh -c 'kill -KILL $$'
        exits 2 $K value lock job -- ./absent
        exits 2 $K value lock '' -- true
        for wait in 0 1; do exits 18 $K value lock job -- $K value lock job --wait $wait -- touch started; done
        test ! -e started
        $K value lock job --wait 0 -- sh -c 'sleep 120 & echo $! >left.pid; echo "$KEYRAFT_LOCK" >lock'
        gone left.pid; queued 0
        echo late | exits 19 $K value put count --holding "$(cat lock)"
        $K value lock job --life 11m -- $K value delete --all
        exits 19 $K value lock job -- $K value delete --prefix 'job#lock-'

        for name in bob eve; do $K operator add $name --out $name; done
        $K recovery-key create --out vault; $K recovery-key add vault/recovery.pem
        $K approval set --required 2 --approvers ann,bob,eve
        exits 4 $K value lock job --life 11m -- true
        $K value lock job --life 10m -- true; queued 0"#;
    check(&Group::form(&[Embedded]).await, script).await;
}

#[tokio::test]
async fn signals_reach_the_command_or_end_the_wait() {
    let script = r#"
        cat >trapping <<'END'
trap 'exit 50' TERM; trap 'exit 51' INT; trap 'exit 52' HUP
touch ready; sleep 120 & wait
END
        for case in TERM:50 INT:51 HUP:52; do
            rm -f ready; env --default-signal $K value lock job -- sh trapping & holder=$!
            await test -e ready
            env --default-signal $K value lock job -- touch started & waiter=$!
            await queued 2
            kill -${case%:*} $waiter; exits 130 wait $waiter; queued 1
            kill -${case%:*} $holder; exits ${case#*:} wait $holder; queued 0
        done
        test ! -e started
        nohup $K value lock job -- sh -c 'kill -HUP $$'

        cat >asking <<'END'
trap 'exit 53' INT; trap 'touch continued' CONT
if [ $1 = reads ]; then read answer </dev/tty; fi
echo $PPID >supervisor.pid; touch "${answer:-typed}"; for _ in $(seq 1200); do sleep 0.1 || true; done
END
        keys() { printf '\032'; await test -e continued; printf '\003'; }
        from_elsewhere() { kill -INT $(sed -n 's/^PPid://p' /proc/$(cat supervisor.pid)/status); }
        on_terminal() {
            rm -f typed continued
            (echo typed; await test -e typed; $1; await queued 0) |
                exits 53 env --default-signal script -qec "exec $K value lock job -- $2" /dev/null
        }
        on_terminal keys 'sh asking reads'
        on_terminal keys 'setsid sh asking in-another-group'
        on_terminal from_elsewhere 'sh asking reads'"#;
    check(&Group::form(&[Embedded]).await, script).await;
}

#[tokio::test]
async fn no_process_outlives_a_killed_holder_or_a_deleted_entry() {
    let script = r#"
        stubborn; kill -KILL $holder
        await grep -q 'keyraft was killed' error; ended
        $K value lock job --wait 1m -- true

        stubborn; supervisor=$(cat /proc/$holder/task/*/children | tr -d ' ')
        test "$(cat /proc/$supervisor/comm)" != keyraft; kill -KILL $supervisor
        exits 137 wait $holder; gone command.pid; gone descendant.pid; queued 0

        stubborn; $K value delete --prefix 'job#lock-'
        exits 19 wait $holder; ended; grep 'was lost' error

        # Like a restore, this gives the entry a new revision.
        stubborn; printf x | $K value put "$(cut -d: -f2- lock)" --expires 1h
        exits 19 wait $holder; ended; queued 0"#;
    check(&Group::form(&[Embedded]).await, script).await;
}

#[tokio::test]
async fn lock_is_renewed_and_ends_its_command_while_a_renewal_hangs() {
    let group = Group::form(&[Embedded]).await;
    let script = r#"
        stubborn; printf x | $K value put clock --expires 10s
        await exits 5 $K value get clock
        printf x | $K value put result --holding "$(cat lock)"
        $K value lock job --life 8 -- touch started & waiter=$!
        await queued 2; kill -STOP $member
        exits 19 wait $holder; ended; grep 'could not be renewed in time' error
        kill -CONT $member; wait $waiter; test -e started"#;
    check(&group, &format!("member={}{script}", group.members[0].process().expect("runs"))).await;
}

#[tokio::test]
async fn paused_holder_cannot_write_and_paused_waiter_asks_again() {
    let script = r#"
        stubborn; $K value lock job --life 8 -- touch started & waiter=$!
        await queued 2; kill -STOP $holder $waiter; await queued 0; ended
        printf x | exits 19 $K value put result --holding "$(cat lock)"
        kill -CONT $holder $waiter
        exits 19 wait $holder; wait $waiter; test -e started"#;
    check(&Group::form(&[Embedded]).await, script).await;
}
