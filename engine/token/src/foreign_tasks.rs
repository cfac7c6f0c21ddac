//! The tasks of a token for objects that keyraft did not create.

use super::watchdog::Work;
use super::{ForeignRecord, Token, TokenError, TransferMode, WrappedNewKey};
use keyraft_core::domain::{
    AttributeRecord, Attributes, EnvelopeContent, ForeignObject, Generation, KeyAlgorithm,
};

impl Token {
    /// The keys and certificates that keyraft did not create, with their labels. Searches the whole token.
    ///
    /// # Errors
    /// The token fails.
    pub async fn list_foreign(&self) -> Result<Vec<(ForeignObject, Vec<u8>)>, TokenError> {
        self.with_session(Work::Search, |inner, session| inner.list_foreign(session)).await
    }

    /// The attributes of one of them. Some tokens reveal the length of a secret only when it is wrapped, for
    /// which the SMK of `generation` is used.
    ///
    /// # Errors
    /// It was changed since it was listed, or the token fails.
    pub async fn read_foreign(
        &self,
        object: ForeignObject,
        generation: Generation,
    ) -> Result<ForeignRecord, TokenError> {
        self.with_session(Work::Write, move |inner, session| inner.read_foreign(session, object, generation))
            .await
    }

    /// Exports a copy of one of the keys as specified by `transfer`.
    ///
    /// # Errors
    /// Like [`Token::read_foreign`], or the token refuses to export the key.
    pub async fn wrap_foreign(
        &self,
        object: ForeignObject,
        transfer: TransferMode,
        algorithm: KeyAlgorithm,
        attributes: Attributes,
    ) -> Result<WrappedNewKey, TokenError> {
        self.with_session(Work::Generate, move |inner, session| {
            inner.wrap_foreign(session, object, transfer, algorithm, &attributes)
        })
        .await
    }

    /// Checks that operations will find one of the keys by its name, also after a restart.
    ///
    /// # Errors
    /// No key or several keys have this name, or the token fails.
    pub async fn check_foreign_name(
        &self,
        object: ForeignObject,
        record: AttributeRecord,
    ) -> Result<(), TokenError> {
        self.with_session(Work::Search, move |inner, _| {
            let _exclusive = inner.object_lock.write();
            inner.find_foreign(&record, &object.name.0).map(drop)
        })
        .await
    }

    /// True if two secret keys of the same length, each with the generation that wrapped it, have the same
    /// value. The values stay in the token.
    ///
    /// # Errors
    /// The token cannot import one of them.
    pub async fn is_same_secret(&self, keys: [(Generation, EnvelopeContent); 2]) -> Result<bool, TokenError> {
        self.with_session(Work::Write, move |inner, _| inner.is_same_secret(keys)).await
    }
}
