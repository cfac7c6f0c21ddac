//! Deliberate defects that a test can enable when a member starts. A fault test that does not detect them
//! proves nothing. They are compiled only with the feature `test-hooks`.

macro_rules! mutants {
    ($(#[doc = $what:literal] $name:ident = $text:literal;)*) => {
        /// A deliberate defect. Each is implemented in one place, which calls [`is_on`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Mutant { $(#[doc = $what] $name,)* }

        impl Mutant {
            /// All deliberate defects.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Its name, as used in $KEYRAFT_MUTANT.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }

            /// A description of what goes wrong.
            pub const fn mistake(self) -> &'static str {
                match self { $(Self::$name => $what.trim_ascii(),)* }
            }
        }
    };
}

mutants! {
    /// A write is acknowledged before it is on disk: a power cut loses acknowledged entries.
    AcknowledgeBeforeFsync = "acknowledge-before-fsync";
    /// The log forgets which entries it has purged: after a restart it does not know its first index.
    ForgetLastPurged = "forget-last-purged";
    /// A vote is not persisted: after a restart a member can vote twice in one term.
    ForgetTheVote = "forget-the-vote";
    /// Pre-votes are assumed to be granted: a partitioned member increases the term.
    PreVoteGrants = "pre-vote-grants";
    /// A search does not wait for earlier changes: it returns a stale state.
    SkipReadBarrier = "skip-read-barrier";
    /// The request table is ignored: a repeated request is executed twice.
    ApplyTwice = "apply-twice";
    /// A member that is still catching up counts as in sync: it may lack existing keys.
    CountEnteringMemberAsInSync = "count-entering-member-as-in-sync";
    /// Reserved ids are not marked as used: the next primary assigns ids of existing keys to new ones.
    ReuseAnId = "reuse-an-id";
    /// A new primary restarts the id block of its predecessor from the beginning.
    ReuseAReservedBlock = "reuse-a-reserved-block";
    /// A creation is finalized as soon as one member holds the key: other members may be unable to use it.
    FinalizeBeforeAllHaveKey = "finalize-before-all-have-key";
    /// A creation is acknowledged once it is in the log: a token may refuse the key, and searches miss it.
    AcknowledgeBeforeFinalize = "acknowledge-before-finalize";
    /// A creation counts members that have not answered its preparation: they may be unable to use the key.
    CountUnpreparedMember = "count-unprepared-member";
    /// A prepared creation is acknowledged once a quorum has its entry: a member in sync may lack it after a crash.
    AcknowledgeBeforeAllStore = "acknowledge-before-all-store";
    /// Objects that are not in the state are destroyed before the group has confirmed that state.
    DestroyOnUnconfirmedState = "destroy-on-unconfirmed-state";
    /// A deletion is reported as done while the token still holds the key.
    KeepStaleCopy = "keep-stale-copy";
    /// A deleted key that is kept becomes usable again without a restore.
    ReviveKeptKey = "revive-kept-key";
    /// Keys are used without a lease in a group with fencing.
    ServeWithoutALease = "serve-without-a-lease";
    /// A new primary ignores the changes that were pending when it was elected.
    ResumeNothing = "resume-nothing";
    /// A virtual address is granted before the previous lease has ended: two members answer for it.
    GrantAddressEarly = "grant-address-early";
    /// The keys of a partition other than `default` also exist in all other such partitions.
    ShowForeignKeys = "show-foreign-keys";
    /// A revocation is acknowledged, and the client keeps its role.
    IgnoreRevocation = "ignore-revocation";
    /// A silent member counts as having stored a revocation: it serves without one that was reported as final.
    ConfirmForSilentMember = "confirm-for-silent-member";
    /// An approval is not used up: its command runs again without a new one.
    ReuseApproval = "reuse-approval";
    /// A vote counts for a second candidate of the same term: the term has two primaries.
    VoteTwice = "vote-twice";
    /// A refusal is final although an earlier attempt has no answer: a refused change is executed later.
    TrustLastRefusal = "trust-last-refusal";
    /// A member that has just started does not wait for the check of its token: it refuses keys that it has.
    SkipWarmUp = "skip-warm-up";
    /// Histories are not compared: after a majority was rolled back, members hold other keys under the same handles.
    TrustLogIds = "trust-log-ids";
    /// A member's own state counts as confirmed: one that the others cannot reach says that all is well.
    TrustOwnState = "trust-own-state";
    /// A new epoch uses the ids of a lost one again, and a restore takes an object with a key's id for that key.
    TrustObjectIds = "trust-object-ids";
    /// Older live generations stay encrypted to a replaced recovery key: the new one does not open a backup.
    KeepOldRecoveryCopies = "keep-old-recovery-copies";
    /// A put is acknowledged once it is proposed: it may never be committed.
    AcknowledgePutEarly = "acknowledge-put-early";
    /// A linearizable get does not wait for the read index: it returns a stale value.
    GetWithoutReadIndex = "get-without-read-index";
    /// A linearizable listing does not wait for the read index: it shows stale values.
    ListWithoutReadIndex = "list-without-read-index";
    /// The condition of a put is not checked: it overwrites a value that its caller has not seen.
    IgnorePutCondition = "ignore-put-condition";
    /// The condition of a delete is not checked: it deletes a value that its caller has not seen.
    IgnoreDeleteCondition = "ignore-delete-condition";
    /// The deletion of a value is acknowledged, and the value stays.
    KeepDeletedValue = "keep-deleted-value";
    /// A page of a listing lacks its first value.
    OmitListedValue = "omit-listed-value";
    /// A page with several changes lacks its first one: a watch misses it.
    SkipWatchedChange = "skip-watched-change";
    /// A page of changes begins at its position instead of after it: a watch gets a change twice.
    RepeatWatchedChange = "repeat-watched-change";
    /// A transaction lacks its last write: a reader sees a part of it.
    CommitPartOfTransaction = "commit-part-of-transaction";
    /// A transaction checks only the conditions on names that it writes: a former holder of a lock can write.
    IgnoreOtherConditions = "ignore-other-conditions";
    /// The later pages of a listing show the newest values: it shows a state that never existed.
    ListNewerPages = "list-newer-pages";
    /// Lifetimes are measured with the wall clock: a clock that jumps ahead ends a lease early.
    ExpireByWallClock = "expire-by-wall-clock";
    /// A renewal is acknowledged, and the lease ends as if there had been none.
    IgnoreRenewal = "ignore-renewal";
    /// A contender for a lock does not wait for the earlier ones: the lock has two holders.
    GrantHeldLock = "grant-held-lock";
    /// A peer that does not answer counts as empty: a founder that has lost its disk creates a second group.
    TakeSilenceForEmpty = "take-silence-for-empty";
    /// A new group accepts changes before its peers have joined: they are lost with the founder's disk.
    ServeWhileForming = "serve-while-forming";
}

/// True if this defect is enabled.
#[cfg(not(feature = "test-hooks"))]
#[inline(always)]
pub const fn is_on(_mutant: Mutant) -> bool {
    false
}

#[cfg(feature = "test-hooks")]
pub use selected::{MutantGuard, is_on};

#[cfg(feature = "test-hooks")]
mod selected {
    use super::Mutant;
    use crate::events::Event;
    use std::cell::Cell;
    use std::io::Write;
    use std::sync::OnceLock;

    /// Names the defect, one of [`Mutant::name`].
    const VARIABLE: &str = "KEYRAFT_MUTANT";

    thread_local! {
        static THREAD_MUTANT: Cell<Option<Mutant>> = const { Cell::new(None) };
    }

    /// Enables a defect for the current thread until this is dropped.
    #[derive(Debug)]
    pub struct MutantGuard(());

    impl MutantGuard {
        /// Enables the defect.
        pub fn begin(mutant: Mutant) -> Self {
            THREAD_MUTANT.set(Some(mutant));
            Self(())
        }
    }

    impl Drop for MutantGuard {
        fn drop(&mut self) {
            THREAD_MUTANT.set(None);
        }
    }

    /// True if this defect is enabled, either for this process by $KEYRAFT_MUTANT (read once) or for
    /// this thread by [`MutantGuard`]. An unknown name ends the process.
    pub fn is_on(mutant: Mutant) -> bool {
        static PROCESS_MUTANT: OnceLock<Option<Mutant>> = OnceLock::new();
        *PROCESS_MUTANT.get_or_init(selected) == Some(mutant) || THREAD_MUTANT.get() == Some(mutant)
    }

    fn selected() -> Option<Mutant> {
        let name = std::env::var_os(VARIABLE)?;
        let Some(mutant) = Mutant::ALL.iter().copied().find(|mutant| name == mutant.name()) else {
            let names: Vec<&str> = Mutant::ALL.iter().map(|mutant| mutant.name()).collect();
            let text = format!("{VARIABLE} is {name:?}, which is none of: {}\n", names.join(", "));
            // The process ends, and the reason has to reach whoever started it even if logging is off.
            let _ = std::io::stderr().write_all(text.as_bytes());
            std::process::abort();
        };
        let (name, mistake) = (mutant.name(), mutant.mistake());
        tracing::error!(
            code = Event::DefectEnabled.code(),
            name,
            mistake,
            "a deliberate defect is enabled: never use this group's keys"
        );
        Some(mutant)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defect_names_are_unique() {
        let names: std::collections::BTreeSet<&str> =
            Mutant::ALL.iter().map(|mutant| mutant.name()).collect();
        assert_eq!(names.len(), Mutant::ALL.len());
        for mutant in Mutant::ALL {
            assert!(!is_on(*mutant), "{}", mutant.name());
            let mistake = mutant.mistake();
            assert!(mistake.ends_with('.') && !mistake.starts_with(' '), "'{mistake}'");
        }
    }

    #[cfg(feature = "test-hooks")]
    #[test]
    fn defect_is_enabled_for_one_thread_until_dropped() {
        let guard = MutantGuard::begin(Mutant::ApplyTwice);
        assert!(is_on(Mutant::ApplyTwice) && !is_on(Mutant::ResumeNothing));
        std::thread::spawn(|| assert!(!is_on(Mutant::ApplyTwice))).join().expect("the thread does not panic");
        drop(guard);
        assert!(!is_on(Mutant::ApplyTwice));
    }
}
