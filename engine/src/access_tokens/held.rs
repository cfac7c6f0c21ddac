//! The logins and renewals that a member has accepted without a quorum, and whether a token is valid. Pure.

use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{AccessToken, Accessor, Fingerprint, Name, TokenChange, TokenOrigin};
use keyraft_state::{State, StoredToken, TokenTable};
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct Held {
    logins: TokenTable,
    /// The new expiries of tokens in the state, which bounds their number.
    renewals: BTreeMap<Accessor, (Name, UnixMillis)>,
}

pub(super) fn is_valid(state: &State, row: &StoredToken, now: UnixMillis) -> bool {
    let has_key = match row.token.origin {
        // The overlap of a replaced key ends without an entry.
        TokenOrigin::Certificate(tls) => state.accepts_client(&row.token.client, tls, now),
        TokenOrigin::Operator(_) | TokenOrigin::Jwt { .. } => true,
    };
    has_key && row.token.is_current(now) && state.check_access_token(row).is_ok()
}

pub(super) fn addition(row: &StoredToken) -> TokenChange {
    TokenChange::Add { hash: row.hash, token: Box::new(row.token.clone()), generation: row.generation }
}

impl Held {
    pub fn hold(&mut self, change: TokenChange) {
        match change {
            TokenChange::Add { hash, token, generation } => {
                self.logins.put(StoredToken { hash, token: *token, generation, is_revoked: false });
            }
            TokenChange::Renew(client, accessor, expires) => match self.logins.get(accessor).cloned() {
                Some(mut row) => {
                    row.token.expires = expires.max(row.token.expires);
                    self.logins.put(row);
                }
                None => {
                    let (_, held) = self.renewals.entry(accessor).or_insert((client, expires));
                    *held = expires.max(*held);
                }
            },
            TokenChange::Revoke(..) | TokenChange::Drop(_) => {}
        }
    }

    /// The valid token with this hash. The state comes first, because a held login may have been committed and revoked.
    pub fn find(&self, state: &State, hash: Fingerprint, now: UnixMillis) -> Option<AccessToken> {
        let accessor = Accessor::of(hash);
        let mut row = state.access_tokens().get(accessor).or_else(|| self.logins.get(accessor))?.clone();
        row.token.expires = row.token.expires.max(self.expiry(accessor).unwrap_or_default());
        (row.hash == hash && is_valid(state, &row, now)).then_some(row.token)
    }

    fn expiry(&self, accessor: Accessor) -> Option<UnixMillis> {
        let renewal = self.renewals.get(&accessor).map(|(_, expires)| *expires);
        renewal.max(self.logins.get(accessor).map(|row| row.token.expires))
    }

    /// The change that commits a token, if its login is held.
    pub fn login(&self, accessor: Accessor) -> Option<TokenChange> {
        self.logins.get(accessor).map(addition)
    }

    /// The next changes that are to be committed.
    pub fn pending(&self, count: usize) -> Vec<TokenChange> {
        let renewals =
            self.renewals.iter().map(|(id, (client, end))| TokenChange::Renew(client.clone(), *id, *end));
        renewals.chain(self.logins.after(None).map(addition)).take(count).collect()
    }

    /// Forgets a change that the group has applied or rejected, unless the token was renewed meanwhile.
    pub fn settle(&mut self, change: &TokenChange) {
        let (accessor, expires) = match change {
            TokenChange::Add { token, .. } => (token.accessor, token.expires),
            TokenChange::Renew(_, accessor, expires) => (*accessor, *expires),
            TokenChange::Revoke(..) | TokenChange::Drop(_) => return,
        };
        if self.expiry(accessor) == Some(expires) {
            self.logins.remove(accessor);
            self.renewals.remove(&accessor);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::{LogIndex, TokenLife};

    #[test]
    fn renewal_during_a_commit_is_committed_too() {
        let (hash, client) = (Fingerprint([1; 32]), "web".parse::<Name>().expect("is a name"));
        let origin = TokenOrigin::Certificate(hash);
        let token = AccessToken::new(hash, client.clone(), origin, TokenLife::default(), UnixMillis(0));
        let renew = |end| TokenChange::Renew(client.clone(), Accessor::of(hash), UnixMillis(end));
        for first in [TokenChange::Add { hash, token: token.into(), generation: LogIndex(1) }, renew(5)] {
            let mut held = Held::default();
            held.hold(first.clone());
            assert_eq!(held.pending(9), std::slice::from_ref(&first));
            [renew(9_000_000), renew(8_000_000)].into_iter().for_each(|change| held.hold(change));
            held.settle(&first);
            assert_eq!(
                (held.pending(9).len(), held.expiry(Accessor::of(hash))),
                (1, Some(UnixMillis(9_000_000)))
            );
            held.settle(&held.pending(9)[0]);
            assert_eq!(held.pending(9), []);
        }
    }
}
