//! What the embedded token needs for keys without a group around it: time and memory.

use crate::members::{P256, TempDirectory, resident};
use keyraft_core::clock::Clock;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, ContentKey, EnvelopeContent, Generation,
    GroupId, ObjectClass, ObjectId, Version,
};
use keyraft_core::limits::IMPORT_BATCH;
use keyraft_node::exit::{CommandError, Exit};
use keyraft_token::{ModuleSource, Pin, SlotChoice, Token, TokenConfig, TokenError};
use std::path::Path;
use std::time::Duration;

/// What P-256 keys cost in a token.
pub struct TokenCost {
    pub imports_per_second: f64,
    /// Includes the table of their handles.
    pub kib_per_key: f64,
}

/// Imports this number of keys into a new token in this process.
pub async fn measure(parent: &Path, count: usize) -> Result<TokenCost, CommandError> {
    let dir = TempDirectory::new(parent, "token", false)?;
    let failed = |error: TokenError| CommandError::new(Exit::Token, error, "");
    let (token, content) = open_with_key(&dir.path().join("token")).await.map_err(failed)?;
    let (before, mut time) = (resident(std::process::id())?, Duration::ZERO);
    let name = |id| ContentKey { object: ObjectId(id as u64), version: Version(1), generation: GENERATION };
    for first in (0..count).step_by(IMPORT_BATCH) {
        let batch = (first..count).take(IMPORT_BATCH).map(|id| (name(id), content.clone())).collect();
        let begin = Clock.now();
        token.import_many(batch).await.into_iter().collect::<Result<(), _>>().map_err(failed)?;
        time += Clock.now() - begin;
    }
    let kib = resident(std::process::id())?.saturating_sub(before);
    token.close().await;
    Ok(TokenCost {
        imports_per_second: count as f64 / time.as_secs_f64(),
        kib_per_key: kib as f64 / count as f64,
    })
}

const GENERATION: Generation = Generation(1);

async fn open_with_key(dir: &Path) -> Result<(Token, EnvelopeContent), TokenError> {
    let (source, pin) = (ModuleSource::Embedded { dir: dir.into() }, Pin::new("benchmark".into()));
    keyraft_token::initialize(&source, "limit", &pin, &pin)?;
    let token = Token::open(TokenConfig {
        source,
        slot: SlotChoice::Only,
        pin: Some(pin),
        residency: None,
        fips: None,
        settings: Default::default(),
    })?;
    token.set_group(GroupId([1; 8]));
    token.create_smk(GENERATION, None).await?;
    let attributes = [A::SENSITIVE, A::SIGN, A::DERIVE].map(|flag| (flag, V::Bool(true))).into();
    let wrapped = token.generate_and_wrap(GENERATION, P256, &attributes).await?.wrapped;
    let record = AttributeRecord { class: ObjectClass::PrivateKey, algorithm: Some(P256), attributes };
    Ok((token, EnvelopeContent { record, wrapped }))
}
