//! Executes the fields of a request as one item, or each item of its `batch_input`.

use super::uses::{Operation, Use};
use crate::failure::{Failure, Result};
use crate::fields::Fields;
use crate::reply::Reply;
use crate::sys::status_code;
use futures::stream::{FuturesOrdered, StreamExt};
use hyper::StatusCode;
use serde::Serialize;
use std::collections::BTreeMap;
use zeroize::Zeroizing;

/// The items of one batch that are executed at the same time.
const RUNNING_ITEMS_MAX: usize = 8;

/// The result of an item.
#[derive(Default, Serialize)]
pub(super) struct Outcome {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ciphertext: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plaintext: Option<Zeroizing<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub signature: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hmac: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_version: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub valid: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reference: Option<String>,
}

/// `items` are those of `batch_input`.
pub(super) async fn run(work: &Use<'_>, items: Vec<Fields<'_>>, fields: &mut Fields<'_>) -> Result<Reply> {
    // Only these two report failed items in their status.
    let mut partial_status = None;
    if let Operation::Encrypt | Operation::Decrypt = work.operation {
        let field = "partial_failure_response_code";
        partial_status = Some(status_code(field, fields.number(field)?.unwrap_or(400))?);
    }
    let (mut waiting, mut running, mut results) = (items.into_iter(), FuturesOrdered::new(), Vec::new());
    loop {
        for item in waiting.by_ref().take(RUNNING_ITEMS_MAX - running.len()) {
            running.push_back(run_item(work, item));
        }
        let Some(result) = running.next().await else { break };
        results.push(result?);
    }
    let failed = results.iter().filter(|result| result.error.is_some()).count();
    let status = match partial_status {
        Some(_) if failed == results.len() => StatusCode::BAD_REQUEST,
        Some(status) if failed > 0 => status,
        _ => StatusCode::OK,
    };
    Ok(Reply::data(&BTreeMap::from([("batch_results", results)])).with_status(status))
}

/// A missing grant, a quota or an outage is not the item's fault, and ends the request with its own status.
async fn run_item(work: &Use<'_>, mut item: Fields<'_>) -> Result<Outcome> {
    let reference = Some(item.text("reference")?.unwrap_or_default().into_owned());
    let (mut outcome, error) = match work.execute(&mut item).await {
        Ok(outcome) => (outcome, None),
        Err(Failure { status: StatusCode::BAD_REQUEST, message }) => (Outcome::default(), Some(message)),
        Err(failure) => return Err(failure),
    };
    // Which fields OpenBao leaves out depends on the operation.
    match work.operation {
        Operation::Decrypt => outcome.plaintext = Some(outcome.plaintext.take().unwrap_or_default()),
        Operation::Sign(..) => outcome.key_version = outcome.key_version.or(Some(0)),
        Operation::Verify(_) => outcome.valid = outcome.valid.or(Some(false)),
        Operation::VerifyHmac(_) => outcome.valid = outcome.valid.filter(|is_valid| *is_valid),
        _ => {}
    }
    Ok(Outcome { error, reference, ..outcome })
}
