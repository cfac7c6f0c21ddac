//! Keeps operators from creating a name that looks like another one. Applications choose their names freely, so a name
//! that exists stays usable.

use super::{ObjectClient, SendRequest, ValueError};
use keyraft_core::domain::{AttributeType, AttributeValue, Attributes};
use keyraft_core::names::check_visible;
use keyraft_protocol::{ApiError, Consistency, FailureKind};

impl<R: SendRequest> ObjectClient<R> {
    /// Checks the label of a new object. [`ObjectClient::create`] and [`ObjectClient::create_together`] do this themselves.
    ///
    /// # Errors
    /// The caller is an operator, no object has the label yet, and [`check_visible`] refuses it.
    pub async fn check_new_label(&self, attributes: &Attributes) -> Result<(), ApiError> {
        let Some(value @ AttributeValue::Bytes(label)) = attributes.get(&AttributeType::LABEL) else {
            return Ok(());
        };
        let Some(refusal) = self.refusal_of("the label", &String::from_utf8_lossy(label)) else {
            return Ok(());
        };
        let template = [(AttributeType::LABEL, value.clone())].into();
        let (found, _) = Box::pin(self.find(&template, None)).await?;
        if found.is_empty() { Err(refusal) } else { Ok(()) }
    }

    pub(super) async fn check_new_value_name(&self, name: &str) -> Result<(), ValueError> {
        let Some(refusal) = self.refusal_of("the name", name) else { return Ok(()) };
        // A name precedes all others that begin with it. A listing reveals no content, so it needs no approval.
        let page = Box::pin(self.list_values(name, None, false, Consistency::Linearizable)).await?;
        if page.values.first().is_some_and(|first| first.name == name) { Ok(()) } else { Err(refusal.into()) }
    }

    fn refusal_of(&self, what: &str, name: &str) -> Option<ApiError> {
        let why = self.is_operator.then(|| check_visible(what, name))?.err()?;
        Some(ApiError::new(FailureKind::BadRequest, why))
    }
}
