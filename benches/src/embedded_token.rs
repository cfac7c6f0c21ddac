//! What the embedded token needs for keys without a group around it: time and memory.

use crate::members::{P256, TempDirectory, resident};
use keyraft_core::clock::Clock;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, ContentKey, EnvelopeContent, Generation,
    GroupId, KeyAlgorithm, ObjectClass, ObjectId, Version,
};
use keyraft_core::limits::IMPORT_BATCH;
use keyraft_node::exit::{CommandError, Exit};
use keyraft_token::{
    KeySource, ModuleSource, Pin, SlotChoice, Token, TokenConfig, TokenError, TokenSettings,
};
use std::path::Path;
use std::sync::Arc;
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
    let source = ModuleSource::Embedded { dir: dir.path().join("token") };
    let (token, content) = open_with_key(source, TokenSettings::default()).await.map_err(failed)?;
    let (before, mut time) = (resident(std::process::id())?, Duration::ZERO);
    for first in (0..count).step_by(IMPORT_BATCH) {
        let batch = (first..count).take(IMPORT_BATCH).map(|id| (key_name(id), content.clone())).collect();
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

/// That of the token's SMK.
pub const GENERATION: Generation = Generation(1);

/// The name under which a key is imported.
pub fn key_name(id: usize) -> ContentKey {
    ContentKey { object: ObjectId(id as u64), version: Version(1), generation: GENERATION }
}

/// A member's store in which every object is the same key.
struct OneKey(EnvelopeContent);

impl KeySource for OneKey {
    fn is_being_created(&self, _: ObjectId) -> bool {
        false
    }

    fn load(&self, _: ObjectId) -> Option<(Generation, EnvelopeContent)> {
        Some((GENERATION, self.0.clone()))
    }
}

/// Creates a token with an SMK, and a key that it can import.
pub async fn open_with_key(
    source: ModuleSource,
    settings: TokenSettings,
) -> Result<(Token, EnvelopeContent), TokenError> {
    let token = open(source, settings).await?;
    let content = generate(&token, P256, [A::SIGN, A::DERIVE]).await?;
    token.import_on_demand_from(Arc::new(OneKey(content.clone())));
    Ok((token, content))
}

/// Creates a token with an SMK.
pub async fn open(source: ModuleSource, settings: TokenSettings) -> Result<Token, TokenError> {
    let pin = Pin::new("benchmark".into());
    keyraft_token::initialize(&source, "limit", &pin, &pin)?;
    let token = Token::open(TokenConfig {
        source,
        slot: SlotChoice::Only,
        pin: Some(pin),
        residency: None,
        fips: None,
        settings,
    })?;
    token.set_group(GroupId([1; 8]));
    token.create_smk(GENERATION, None).await?;
    Ok(token)
}

/// Generates a key for an import.
pub async fn generate(
    token: &Token,
    algorithm: KeyAlgorithm,
    usages: [A; 2],
) -> Result<EnvelopeContent, TokenError> {
    let attributes = [A::SENSITIVE, usages[0], usages[1]].map(|flag| (flag, V::Bool(true))).into();
    let wrapped = token.generate_and_wrap(GENERATION, algorithm, &attributes).await?.wrapped;
    let class = if algorithm.is_pair() { ObjectClass::PrivateKey } else { ObjectClass::SecretKey };
    Ok(EnvelopeContent { record: AttributeRecord { class, algorithm: Some(algorithm), attributes }, wrapped })
}
