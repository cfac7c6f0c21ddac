//! Access tokens and JWT bindings.
//!
//! A member may propose a login long after it has checked it, because it had no quorum. So a token names all that it
//! rests on: its client's generation, and its TLS key or binding. [`State::check_access_token`] compares these when the token
//! is added, and whenever it is used.
//!
//! Invariant: each token that is not revoked passes that check, and each binding names an existing client.

use super::token_table::{StoredToken, TokenTable};
use crate::{Applied, Effects, ManagementRejection, Rejection, State, malformed, shared};
use imbl::OrdMap;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    AccessToken, Accessor, ApplicationName, BoundRole, Feature, Fingerprint, HttpLoginChange, IssuerKeys,
    JwtBinding, KeyIssuer, LogIndex, LoginMethod, Name, Principal, TokenChange, TokenOrigin,
};
use keyraft_core::limits;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HttpLogins {
    tokens: TokenTable,
    /// By role.
    #[serde(deserialize_with = "shared::map")]
    bindings: OrdMap<Name, BoundRole>,
    /// The entry that has last ended all tokens of a client.
    #[serde(deserialize_with = "shared::map")]
    generations: OrdMap<ApplicationName, LogIndex>,
}

impl State {
    /// All rows, also those of revoked and expired tokens.
    pub fn access_tokens(&self) -> &TokenTable {
        &self.http_logins.tokens
    }

    /// All JWT bindings, by role.
    pub fn jwt_bindings(&self) -> impl Iterator<Item = (&Name, &BoundRole)> {
        self.http_logins.bindings.iter()
    }

    pub fn jwt_binding(&self, role: &Name) -> Option<&BoundRole> {
        self.http_logins.bindings.get(role)
    }

    /// Changes whenever all tokens of a client end, and differs between two clients with one name.
    pub fn token_generation(&self, client: &ApplicationName) -> LogIndex {
        let admitted = || self.admissions.0.get(&Principal::of_application(client));
        self.http_logins.generations.get(client).or_else(admitted).copied().unwrap_or_default()
    }

    /// Checks all about a token that does not depend on the time.
    ///
    /// # Errors
    /// It was revoked, or what it rests on has ended.
    pub fn check_access_token(&self, row: &StoredToken) -> Result<(), Rejection> {
        let client = &row.token.client;
        self.check_needs_no_pin(client)?;
        let has_origin = match &row.token.origin {
            TokenOrigin::Operator(_) => true,
            TokenOrigin::Certificate(tls) => {
                self.lists_client_key(client, *tls) && !self.is_suspended_key(client, *tls)
            }
            TokenOrigin::Jwt { role, bound, .. } => self
                .jwt_binding(role)
                .is_some_and(|it| it.bound == *bound && it.client == *client && !it.is_suspended),
        };
        if row.is_revoked || !has_origin || row.generation != self.token_generation(client) {
            return Err(ManagementRejection::TokenEnded(client.clone()).into());
        }
        Ok(())
    }

    /// HTTP has no PIN, so a token would take a client around its own.
    pub(crate) fn check_needs_no_pin(&self, client: &ApplicationName) -> Result<(), Rejection> {
        match self.access.login_method(&Principal::of_application(client)) {
            LoginMethod::Certificate => Ok(()),
            _ if !self.applications.contains(client) => Err(Rejection::NoSuchClient(client.clone())),
            LoginMethod::Pin => Err(ManagementRejection::NeedsPin(client.clone()).into()),
        }
    }

    /// The operators that have issued a token or made a binding of this client, and so may be able to log in as it.
    pub fn login_issuers(&self, client: &ApplicationName) -> impl Iterator<Item = &KeyIssuer> {
        let tokens = self.http_logins.tokens.of(client).filter(|row| !row.is_revoked);
        let of_tokens = tokens.filter_map(|row| match &row.token.origin {
            TokenOrigin::Operator(issuer) => Some(issuer),
            _ => None,
        });
        of_tokens.chain(self.bindings_of(client).filter_map(|(_, it)| it.bound_by.as_ref()))
    }

    pub(super) fn limited_login_issuer(&self, client: &ApplicationName) -> Option<Principal> {
        self.login_issuers(client).find(|issuer| issuer.was_limited).map(|issuer| issuer.who.clone())
    }

    /// True if members would send no request to an address that they do not fetch from already.
    pub fn has_key_address(&self, keys: &IssuerKeys) -> bool {
        matches!(keys, IssuerKeys::Given(_)) || self.jwt_bindings().any(|(_, it)| it.binding.keys == *keys)
    }

    /// False for a suspended binding, so that making it again lets it work.
    pub(crate) fn is_bound(&self, client: &ApplicationName, role: &Name, binding: &JwtBinding) -> bool {
        self.jwt_binding(role)
            .is_some_and(|it| it.client == *client && it.binding == *binding && !it.is_suspended)
    }

    fn bindings_of(&self, client: &ApplicationName) -> impl Iterator<Item = (&Name, &BoundRole)> {
        self.jwt_bindings().filter(move |(_, it)| it.client == *client)
    }

    /// Repeating any of these changes nothing, so they need no row in the table of requests, which they would flood.
    pub(crate) fn change_tokens(&mut self, change: TokenChange) -> Applied {
        match change {
            TokenChange::Add { hash, token, generation } => {
                token.life.check().map_err(Rejection::Malformed)?;
                if token.accessor != Accessor::of(hash) || token.expires > token.latest_expiry() {
                    return Err(malformed("the fields of an access token contradict each other"));
                }
                let row = StoredToken { hash, token: *token, generation, is_revoked: false };
                self.check_access_token(&row)?;
                match self.http_logins.tokens.get(row.token.accessor) {
                    // Its member may have renewed it before it learned that the first attempt had succeeded.
                    Some(known) if known.hash == hash => {
                        let AccessToken { client, accessor, expires, .. } = row.token;
                        return self.change_tokens(TokenChange::Renew(client, accessor, expires));
                    }
                    Some(_) => return Err(malformed("another access token has this accessor")),
                    None => self.http_logins.tokens.put(row),
                }
            }
            TokenChange::Renew(client, accessor, expires) => {
                let mut row = self.token_of(&client, accessor)?;
                self.check_access_token(&row)?;
                row.token.expires = expires.min(row.token.latest_expiry()).max(row.token.expires);
                self.http_logins.tokens.put(row);
            }
            TokenChange::Revoke(client, accessor) => self.revoke_token(self.token_of(&client, accessor)?),
            TokenChange::Drop(rows) => {
                rows.into_iter().for_each(|(accessor, end)| self.drop_token(accessor, end))
            }
        }
        Ok(Effects::default())
    }

    fn token_of(&self, client: &ApplicationName, accessor: Accessor) -> Result<StoredToken, Rejection> {
        let row = self.http_logins.tokens.get(accessor).filter(|row| row.token.client == *client);
        row.cloned().ok_or_else(|| ManagementRejection::NoSuchToken(client.clone(), accessor).into())
    }

    /// The row stays for as long as an isolated member could keep the token alive.
    fn revoke_token(&mut self, mut row: StoredToken) {
        (row.is_revoked, row.token.expires) = (true, row.token.latest_expiry());
        self.http_logins.tokens.put(row);
    }

    /// A token that was renewed since the primary has looked at it stays.
    fn drop_token(&mut self, accessor: Accessor, expires: UnixMillis) {
        if self.http_logins.tokens.get(accessor).is_some_and(|row| row.token.expires == expires) {
            self.http_logins.tokens.remove(accessor);
        }
    }

    pub(crate) fn change_http_login(
        &mut self,
        index: LogIndex,
        client: ApplicationName,
        change: HttpLoginChange,
    ) -> Result<(), Rejection> {
        match change {
            HttpLoginChange::AddClient(new) => {
                // A copy, because a rejected client must leave no partition behind.
                let mut next = self.clone();
                next.add_new_client(index, &client, Fingerprint::placeholder(&client), new)?;
                *self = next;
            }
            _ if !self.applications.contains(&client) => return Err(Rejection::NoSuchClient(client)),
            HttpLoginChange::RevokeTokens(Some(accessor)) => {
                self.revoke_token(self.token_of(&client, accessor)?)
            }
            HttpLoginChange::RevokeTokens(None) => self.end_tokens_of(&client),
            HttpLoginChange::Bind(role, binding) => self.bind_role(index, client, role, *binding)?,
            HttpLoginChange::Unbind(role) => {
                if self.jwt_binding(&role).is_none_or(|it| it.client != client) {
                    return Err(ManagementRejection::NoSuchRole(client, role).into());
                }
                self.http_logins.bindings.remove(&role);
                self.forget_ended_tokens(&client);
            }
        }
        Ok(())
    }

    fn bind_role(
        &mut self,
        index: LogIndex,
        client: ApplicationName,
        role: Name,
        binding: JwtBinding,
    ) -> Result<(), Rejection> {
        binding.check().map_err(Rejection::Malformed)?;
        self.check_needs_no_pin(&client)?;
        if self.is_bound(&client, &role, &binding) {
            return Ok(());
        }
        let present = self.jwt_binding(&role);
        // The workloads of a client log in under its name by default, and must not end up as another one.
        let owner = present.map(|it| &it.client).or(self.applications.contains(&role).then_some(&role));
        if let Some(other) = owner.filter(|owner| **owner != client) {
            return Err(ManagementRejection::RoleInUse(role.clone(), other.clone()).into());
        }
        let is_full = self.http_logins.bindings.len() >= limits::JWT_BINDINGS_MAX
            || self.bindings_of(&client).count() >= limits::JWT_BINDINGS_EACH_MAX;
        if present.is_none() && is_full {
            return Err(ManagementRejection::TooManyRoles.into());
        }
        let row =
            BoundRole { client: client.clone(), binding, bound: index, bound_by: None, is_suspended: false };
        self.http_logins.bindings.insert(role, row);
        self.forget_ended_tokens(&client);
        Ok(())
    }

    /// Records who has made a binding with the current entry.
    pub(super) fn record_binder(&mut self, issuer: &KeyIssuer) {
        let applied = self.applied;
        self.change_bindings(|it| it.bound == applied, |it| it.bound_by = Some(issuer.clone()));
    }

    /// Ends all tokens of a client, also those that only an isolated member knows.
    pub(super) fn end_tokens_of(&mut self, client: &ApplicationName) {
        if self.supports(Feature::AccessTokens) {
            self.http_logins.generations.insert(client.clone(), self.applied);
            self.forget_ended_tokens(client);
        }
    }

    /// Nobody knows which of a suspended operator's tokens a thief has issued.
    pub(super) fn revoke_tokens_issued_by(&mut self, who: &Principal) {
        let all = self.http_logins.tokens.clone();
        let own = all
            .after(None)
            .filter(|row| matches!(&row.token.origin, TokenOrigin::Operator(by) if by.who == *who));
        own.for_each(|row| self.revoke_token(row.clone()));
    }

    /// Restores the invariant after something has ended that the tokens of a client may rest on.
    pub(super) fn forget_ended_tokens(&mut self, client: &ApplicationName) {
        let all = self.http_logins.tokens.clone();
        for row in all.of(client) {
            if self.check_access_token(&StoredToken { is_revoked: false, ..row.clone() }).is_err() {
                self.http_logins.tokens.remove(row.token.accessor);
            }
        }
    }

    /// For a client that was just removed.
    pub(super) fn forget_http_logins(&mut self, client: &ApplicationName) {
        for role in Vec::from_iter(self.bindings_of(client).map(|(role, _)| role.clone())) {
            self.http_logins.bindings.remove(&role);
        }
        self.http_logins.generations.remove(client);
        self.forget_ended_tokens(client);
    }

    /// A restored group has forgotten revocations. Tokens are easy to replace, so they end. Bindings wait for an operator.
    pub(super) fn suspend_http_logins(&mut self) {
        self.http_logins.tokens = TokenTable::default();
        self.change_bindings(|_| true, |it| it.is_suspended = true);
    }

    /// For one client, or with None for all.
    pub(super) fn resume_bindings(&mut self, client: Option<&Principal>) {
        let is_resumed =
            |it: &BoundRole| client.is_none_or(|who| *who == Principal::of_application(&it.client));
        self.change_bindings(|it| it.is_suspended && is_resumed(it), |it| it.is_suspended = false);
    }

    fn change_bindings(&mut self, selects: impl Fn(&BoundRole) -> bool, change: impl Fn(&mut BoundRole)) {
        let selected = self.jwt_bindings().filter(|(_, it)| selects(it)).map(|(role, _)| role.clone());
        for role in Vec::from_iter(selected) {
            self.http_logins.bindings.get_mut(&role).into_iter().for_each(&change);
        }
    }
}

#[cfg(test)]
mod tests;
