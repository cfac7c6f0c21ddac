//! A bounded table of access tokens. The state has one, and so has each member for the logins that await a quorum.
//!
//! A full table refuses no login, or a busy fleet would lock itself out for the lifetime of its tokens. Instead the
//! client with the most rows loses the one that matters least, so no client can displace the tokens of a smaller one.

use imbl::{OrdMap, OrdSet};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{AccessToken, Accessor, ApplicationName, Fingerprint, LogIndex, TokenOrigin};
use keyraft_core::limits;
use serde::{Deserialize, Serialize};
use std::ops::Bound;

/// A token with what only members see of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredToken {
    pub hash: Fingerprint,
    pub token: AccessToken,
    /// The [`State::token_generation`](crate::State::token_generation) of its client when it was made.
    pub generation: LogIndex,
    /// A revoked token keeps its row, so that a delayed copy of its login cannot bring it back.
    pub is_revoked: bool,
}

/// The lowest one makes room first: revoked tokens, then those of logins, which can be repeated, each by their expiry.
type Rank = (bool, bool, UnixMillis, Accessor);

impl StoredToken {
    fn rank(&self) -> Rank {
        let AccessToken { origin, expires, accessor, .. } = &self.token;
        (!self.is_revoked, matches!(origin, TokenOrigin::Operator(_)), *expires, *accessor)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<StoredToken>", into = "Vec<StoredToken>")]
pub struct TokenTable {
    rows: OrdMap<Accessor, StoredToken>,
    /// Follows from the rows, and has no empty set.
    of_client: OrdMap<ApplicationName, OrdSet<Rank>>,
}

impl TokenTable {
    pub fn get(&self, accessor: Accessor) -> Option<&StoredToken> {
        self.rows.get(&accessor)
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// The rows by their accessors, without those up to `last`.
    pub fn after(&self, last: Option<Accessor>) -> impl Iterator<Item = &StoredToken> {
        self.rows
            .range((last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded))
            .map(|(_, row)| row)
    }

    pub(crate) fn of(&self, client: &ApplicationName) -> impl Iterator<Item = &StoredToken> {
        self.of_client.get(client).into_iter().flatten().filter_map(|(.., accessor)| self.rows.get(accessor))
    }

    /// Adds a row, or replaces the one with its accessor.
    pub fn put(&mut self, row: StoredToken) {
        self.put_within(row, limits::ACCESS_TOKENS_EACH_MAX, limits::ACCESS_TOKENS_MAX);
    }

    fn put_within(&mut self, row: StoredToken, each_max: usize, max: usize) {
        self.remove(row.token.accessor);
        let own = self.of_client.get(&row.token.client).filter(|own| own.len() >= each_max);
        let largest = || self.of_client.values().max_by_key(|ranks| ranks.len());
        let crowded = if own.is_none() && self.rows.len() >= max { largest() } else { own };
        if let Some((.., displaced)) = crowded.and_then(|ranks| ranks.get_min()).copied() {
            self.remove(displaced);
        }
        self.of_client.entry(row.token.client.clone()).or_default().insert(row.rank());
        self.rows.insert(row.token.accessor, row);
    }

    pub fn remove(&mut self, accessor: Accessor) {
        let Some(row) = self.rows.remove(&accessor) else { return };
        let ranks = self.of_client.entry(row.token.client.clone()).or_default();
        ranks.remove(&row.rank());
        if ranks.is_empty() {
            self.of_client.remove(&row.token.client);
        }
    }
}

impl From<Vec<StoredToken>> for TokenTable {
    fn from(rows: Vec<StoredToken>) -> Self {
        let mut table = Self::default();
        rows.into_iter().for_each(|row| table.put_within(row, usize::MAX, usize::MAX));
        table
    }
}

impl From<TokenTable> for Vec<StoredToken> {
    fn from(table: TokenTable) -> Self {
        table.rows.values().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::{KeyIssuer, Principal, TokenLife};

    /// A higher number expires later.
    fn row(client: &str, number: u8) -> StoredToken {
        let (hash, client) = (Fingerprint([number; 32]), client.parse().expect("is a name"));
        let (origin, now) = (TokenOrigin::Certificate(hash), UnixMillis(number.into()));
        let token = AccessToken::new(hash, client, origin, TokenLife::default(), now);
        StoredToken { hash, token, generation: LogIndex(1), is_revoked: false }
    }

    #[test]
    fn busy_client_displaces_only_its_own_least_useful_tokens() {
        let mut table = TokenTable::default();
        let mut put = |row| {
            table.put_within(row, 4, 6);
            Vec::from_iter(table.after(None).map(|row| row.hash.0[0]))
        };
        let mut issued = row("ci", 2);
        issued.token.origin =
            TokenOrigin::Operator(KeyIssuer { who: Principal::operator(), was_limited: false });
        for row in [
            row("web", 1),
            issued,
            row("ci", 3),
            row("ci", 4),
            StoredToken { is_revoked: true, ..row("ci", 5) },
        ] {
            put(row);
        }
        assert_eq!(put(row("ci", 6)), [1, 2, 3, 4, 6]);
        assert_eq!(put(row("ci", 7)), [1, 2, 4, 6, 7]);
        assert_eq!(put(row("ci", 7)), [1, 2, 4, 6, 7]);
        assert_eq!(put(row("db", 8)), [1, 2, 4, 6, 7, 8]);
        assert_eq!(put(row("web", 9)), [1, 2, 6, 7, 8, 9]);
        assert_eq!(TokenTable::from(Vec::from(table.clone())), table);
    }
}
