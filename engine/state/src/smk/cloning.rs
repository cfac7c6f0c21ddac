//! Groups without an SMK. Invariant: every key of a generation is cloned for exactly the tokens that the generation
//! lists. So a new token needs a new generation, and has all keys once they are rewrapped.

use crate::{Rejection, Smk, State, malformed};
use keyraft_core::domain::{CloningKey, MemberId, Replication};
use keyraft_core::limits::{MEMBERS_MAX, PUBLIC_KEY_MAX_BYTES};

impl State {
    /// How the group replicates keys. It never changes.
    pub fn replication(&self) -> Replication {
        if self.smks().any(|smk| smk.cloning.is_some()) { Replication::Cloning } else { Replication::Smk }
    }

    /// True if some keys, or those that are created next, are not cloned for a member's token. Never with an SMK.
    pub fn lacks_clones(&self, member: MemberId) -> bool {
        self.token_lacks_clones(
            self.rotation.recipients.get(&member).and_then(|recipient| recipient.cloning_key),
        )
    }

    /// The same for the token with this cloning key.
    pub fn token_lacks_clones(&self, key: Option<CloningKey>) -> bool {
        self.smks()
            .filter(|smk| !is_recipient(smk, key))
            .any(|smk| Some(smk.generation) == self.generation() || self.has_keys_under(smk.generation))
    }

    /// The cloning keys that members have registered: the recipients of the next generation.
    fn cloning_keys(&self) -> Vec<CloningKey> {
        self.rotation.recipients.values().filter_map(|recipient| recipient.cloning_key).collect()
    }

    /// True if a member has registered a token that the current generation does not list.
    pub(crate) fn has_new_clone_recipient(&self) -> bool {
        let current = self.smks.get_max().map(|(_, smk)| smk);
        current.is_some_and(|smk| self.cloning_keys().into_iter().any(|key| !is_recipient(smk, Some(key))))
    }

    /// Checks that a new generation replicates keys like the group, and for the tokens that it has now.
    pub(crate) fn check_replication(&self, smk: &Smk) -> Result<(), Rejection> {
        match (self.replication(), &smk.cloning) {
            (Replication::Smk, None) => check_smk(smk),
            (Replication::Cloning, Some(cloning)) if cloning.tokens == self.cloning_keys() => check_smk(smk),
            (Replication::Cloning, Some(_)) => Err(Rejection::StaleGeneration(smk.generation)),
            _ => Err(malformed("a group's replication cannot change")),
        }
    }

    /// Refuses to remove the only member that can unwrap all keys. The last in-sync member stays in that set even
    /// when its token is replaced, so the set alone does not show it.
    pub(crate) fn check_not_last_recipient(&self, member: MemberId) -> Result<(), Rejection> {
        if self.members.keys().filter(|id| !self.lacks_clones(**id)).eq([&member]) {
            return Err(Rejection::LastInSync(member));
        }
        Ok(())
    }
}

/// A generation has an SMK or recipients, and never both.
pub(crate) fn check_smk(smk: &Smk) -> Result<(), Rejection> {
    match &smk.cloning {
        None if (1..=PUBLIC_KEY_MAX_BYTES).contains(&smk.self_blob.len()) => Ok(()),
        None => Err(malformed("the wrapped SMK is empty or too long")),
        Some(cloning) if smk.self_blob.is_empty() && (1..=MEMBERS_MAX).contains(&cloning.tokens.len()) => {
            Ok(())
        }
        Some(_) => Err(malformed("a generation for cloning has no SMK, and at least one recipient")),
    }
}

fn is_recipient(smk: &Smk, key: Option<CloningKey>) -> bool {
    smk.cloning.as_ref().is_none_or(|cloning| key.is_some_and(|key| cloning.tokens.contains(&key)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClonedFor;
    use crate::tests::fixtures::group_of_three;
    use keyraft_core::domain::{Generation, Recipient};

    fn generation(number: u32, tokens: &[u8]) -> Smk {
        let tokens = tokens.iter().map(|token| CloningKey([[*token; 32]; 2])).collect();
        let cloning = Some(ClonedFor { tokens, tag: [0; 32] });
        Smk { generation: Generation(number), self_blob: Vec::new(), recovery: Vec::new(), cloning }
    }

    /// The keys are cloned for the tokens 1 and 2. The first two members have these tokens.
    fn group(tokens: [u8; 2]) -> State {
        let mut state = group_of_three();
        state.smks.insert(Generation(1), generation(1, &[1, 2]));
        for (member, token) in (1..).map(MemberId).zip(tokens) {
            let cloning_key = Some(CloningKey([[token; 32]; 2]));
            let keys = Recipient { transport_key: vec![1], unlock_key: vec![2], cloning_key, tag: [0; 32] };
            state.rotation.recipients.insert(member, keys);
        }
        state
    }

    #[test]
    fn replaced_token_needs_a_generation_that_lists_it() {
        assert!(!group([1, 2]).has_new_clone_recipient());
        let state = group([1, 9]);
        assert!(state.has_new_clone_recipient());
        assert_eq!([1, 2, 3].map(|member| state.lacks_clones(MemberId(member))), [false, true, true]);
        assert_eq!(state.check_replication(&generation(2, &[1, 9])), Ok(()));
        for tokens in [&[1, 2][..], &[1], &[1, 9, 7]] {
            assert!(state.check_replication(&generation(2, tokens)).is_err());
        }
    }

    #[test]
    fn replication_never_changes() {
        let with_smk = Smk { self_blob: vec![1; 40], cloning: None, ..generation(2, &[]) };
        assert!(group([1, 2]).check_replication(&with_smk).is_err());
        assert!(group_of_three().check_replication(&generation(2, &[1])).is_err());
    }

    #[test]
    fn last_member_with_all_keys_is_not_removed() {
        assert!(group([1, 2]).remove_member(MemberId(1)).is_ok());
        assert_eq!(group([1, 9]).remove_member(MemberId(1)), Err(Rejection::LastInSync(MemberId(1))));
        assert!(group([1, 9]).remove_member(MemberId(2)).is_ok());
    }
}
