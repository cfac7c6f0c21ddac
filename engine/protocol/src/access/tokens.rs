//! Requests about access tokens and JWT bindings. An operator changes bindings and revokes tokens with a
//! [`ManagementChange`](keyraft_core::domain::ManagementChange).

use crate::declaration::{listing, modification, requests, write};
use crate::{Answer, ApiResult, RequestInfo, Senders};
use keyraft_core::domain::Feature::AccessTokens;
use keyraft_core::domain::{
    AccessToken, Accessor, ApplicationName, BoundRole, Fingerprint, GuardedAction, Name, TokenChange,
    TokenLife, TokenText, ValidToken,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::pin::Pin;

/// The second step of a login at the HTTP port. The token counts nowhere until this is awaited.
pub type Issuing<'a> = Pin<Box<dyn Future<Output = ApiResult<(TokenText, ValidToken)>> + Send + 'a>>;

requests! {
    /// A request. The order of the variants is the wire format.
    #[derive(Clone, Debug, Serialize, Deserialize)]
    pub enum TokenRequest -> RequestInfo<'_>, within ClientRequest::Tokens {
        /// Lets a token that the operator has made log in as a client. The answer lacks it if it has ended already.
        Issue {
            client: ApplicationName,
            /// The SHA-256 of the token.
            hash: Fingerprint,
            life: TokenLife,
        } => write(AccessTokens)
            .once()
            .issuing_client_key(true)
            .guarded_by(GuardedAction::IssueToken(client.clone(), *life))
            .with("client", client)
            .with("accessor", Accessor::of(*hash))
            .with("ttl_seconds", life.seconds)
            .with("max_ttl_seconds", life.max_seconds)
            .audited_by_fields("client token"),
            fn issue_token -> Option<AccessToken> { Answer::AccessTokens(mut rows) => rows.pop() };

        /// A page of the valid tokens, by accessor, at the read index. An empty one is the last.
        List {
            /// Only those of this client.
            client: Option<ApplicationName>,
            after: Option<Accessor>,
        } => listing(AccessTokens),
            fn access_tokens -> Vec<AccessToken> { Answer::AccessTokens(rows) => rows };

        /// A page of the JWT bindings, by role, at the read index. An empty one is the last.
        Bindings { after: Option<Name> } => listing(AccessTokens),
            fn jwt_bindings -> BTreeMap<Name, BoundRole> { Answer::JwtBindings(rows) => rows };

        /// Commits what a member has checked and recorded at its HTTP port. The answer is Done.
        Commit(change: TokenChange) => modification(AccessTokens).sent_by(Senders::Members);
    }
}
