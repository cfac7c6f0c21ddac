//! Reads attributes, and tells errors of the device from answers about the object.

use super::template::Template;
use crate::backend::{Handle, Session};
use crate::error::{CallResult, retry};
use keyraft_core::domain::AttributeType as A;
use zeroize::Zeroizing;

impl Session {
    /// The token objects or the session objects with this CKA_ID or CKA_LABEL. It is read back, because callers destroy
    /// them, and a token that ignores the template of a search must not lose other objects.
    pub(crate) fn find_by(&self, name: A, value: &str, is_stored: bool) -> CallResult<Vec<Handle>> {
        let template = Template::default().bytes(name, value.as_bytes()).flag(A::TOKEN, is_stored);
        let mut found = Vec::new();
        for object in retry(|| self.find(&template))? {
            let own = retry(|| self.read_if_present(object, name))?;
            found.extend(own.filter(|own| **own == value.as_bytes()).map(|_| object));
        }
        Ok(found)
    }

    /// None if the object does not exist, or does not reveal this attribute.
    pub(crate) fn read_if_present(
        &self,
        object: Handle,
        attribute: A,
    ) -> CallResult<Option<Zeroizing<Vec<u8>>>> {
        match self.read(object, attribute) {
            Err(fault) if fault.means_absent() => Ok(None),
            value => value.map(Some),
        }
    }

    /// The same for a CK_ULONG.
    pub(crate) fn read_number_if_present(&self, object: Handle, attribute: A) -> CallResult<Option<u64>> {
        let value = self.read_if_present(object, attribute)?;
        Ok(value.and_then(|value| value.as_slice().try_into().ok()).map(u64::from_ne_bytes))
    }

    /// The same for a CK_BBOOL.
    pub(crate) fn read_flag_if_present(&self, object: Handle, attribute: A) -> CallResult<Option<bool>> {
        Ok(self.read_if_present(object, attribute)?.and_then(|value| match value.as_slice() {
            [byte] => Some(*byte != 0),
            _ => None,
        }))
    }

    /// A CK_ULONG attribute. None if the token does not return it, for whatever reason.
    pub(crate) fn read_number(&self, object: Handle, attribute: A) -> Option<u64> {
        self.read_number_if_present(object, attribute).ok()?
    }

    /// A CK_BBOOL attribute. None if the token does not return it, for whatever reason.
    pub(crate) fn read_flag(&self, object: Handle, attribute: A) -> Option<bool> {
        self.read_flag_if_present(object, attribute).ok()?
    }

    /// True if the token still knows this handle.
    pub(crate) fn exists(&self, object: Handle) -> CallResult<bool> {
        Ok(self.read_if_present(object, A::CLASS)?.is_some())
    }
}
