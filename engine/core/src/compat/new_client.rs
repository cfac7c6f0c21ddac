//! A new client without a scope has its released bytes. A scope follows as a further variant of the last field, which
//! release 0.3.0 cannot decode, and so cannot drop.

use crate::domain::{ClientRole, Feature, GrantScope, KeyDefaults, LoginMethod, Name, NewClient};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub(crate) struct EncodedNewClient(Option<Name>, ClientRole, Option<Name>, LoginMethod, LastField);

#[derive(Serialize, Deserialize)]
enum LastField {
    Protected,
    Readable,
    Scoped(KeyDefaults, GrantScope),
}

impl From<NewClient> for EncodedNewClient {
    fn from(NewClient { partition, role, host_config, login, keys, scope }: NewClient) -> Self {
        let last = match (keys, scope) {
            (KeyDefaults::Protected, None) => LastField::Protected,
            (KeyDefaults::Readable, None) => LastField::Readable,
            (keys, Some(scope)) => LastField::Scoped(keys, scope),
        };
        Self(partition, role, host_config, login, last)
    }
}

impl From<EncodedNewClient> for NewClient {
    fn from(EncodedNewClient(partition, role, host_config, login, last): EncodedNewClient) -> Self {
        let (keys, scope) = match last {
            LastField::Protected => (KeyDefaults::Protected, None),
            LastField::Readable => (KeyDefaults::Readable, None),
            LastField::Scoped(keys, scope) => (keys, Some(scope)),
        };
        Self { partition, role, host_config, login, keys, scope }
    }
}

impl NewClient {
    /// What a group needs for it.
    pub fn feature(&self) -> Feature {
        if self.scope.is_some() { Feature::Scopes } else { Feature::Base }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{decode, encode};

    #[test]
    fn only_a_scope_changes_the_released_bytes() {
        let (role, login, keys) = (ClientRole::Officer, LoginMethod::Pin, KeyDefaults::Readable);
        let whole = NewClient { partition: None, role, host_config: None, login, keys, scope: None };
        let released = encode(&(None::<Name>, role, None::<Name>, login, keys)).expect("encodes");
        let scoped =
            NewClient { scope: GrantScope::parse(&["ring:r=decrypt"]).expect("is valid"), ..whole.clone() };
        let longer = [&released[..released.len() - 1], &[2, 1, 1, 1, 1, b'r', 1, 1]].concat();
        for (new, bytes, feature) in [(whole, released, Feature::Base), (scoped, longer, Feature::Scopes)] {
            assert_eq!((encode(&new).as_ref(), new.feature()), (Ok(&bytes), feature));
            assert_eq!(decode(&bytes, 99), Ok(new));
        }
    }
}
