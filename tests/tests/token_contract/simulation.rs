//! A hanging token in virtual time, which requires a process that simulates.

use super::bench::case;
use keyraft_core::domain::{GroupId, Mechanism, ObjectId, UseKind};
use keyraft_core::{limits, simulation};
use keyraft_token::{
    ModelToken, ModuleSource, Pin, SlotChoice, Token, TokenConfig, TokenError, UsedKey, initialize,
};
use std::time::Duration;
use tokio::time::{Instant, sleep};

// The runtime of a case has real time.
case!(hung_token_is_detected_and_recovers, async |_| std::thread::spawn(hang_and_recover)
    .join()
    .expect("passes"));

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn hang_and_recover() {
    simulation::begin(|| Duration::ZERO);
    let model = ModelToken::new(0);
    let source = ModuleSource::Model(model.clone());
    let pin = Pin::new("12345678".into());
    initialize(&source, "unit", &pin, &pin).expect("initializes an empty slot");
    let config = TokenConfig {
        source,
        slot: SlotChoice::Only,
        pin: Some(pin),
        residency: None,
        fips: None,
        settings: Default::default(),
    };
    let token = Token::open(config).expect("it opens");
    token.set_group(GroupId([1; 8]));
    let locked = token.encrypt_to_self(b"random test data").await.expect("it has an unlock key");
    assert_eq!(token.decrypt(&locked).await.expect("decrypts its own data").as_slice(), b"random test data");

    model.set_hung(true);
    let began = Instant::now();
    let pending = tokio::spawn({
        let token = token.clone();
        async move { token.random(16).await }
    });
    while token.check_for_hung_call().is_none() {
        assert!(!pending.is_finished() && began.elapsed() <= limits::ATTEMPT);
        sleep(limits::TOKEN_HANG_CHECK_INTERVAL).await;
    }
    assert_eq!(began.elapsed(), limits::ATTEMPT);
    assert!(matches!(pending.await.expect("it ends"), Err(TokenError::Hangs(_))));
    assert!(matches!(token.random(16).await, Err(TokenError::Hangs(_))));
    let (key, mechanism) = (UsedKey::Replicated(ObjectId(1)), Mechanism::plain(0x1081));
    let result = token.operate_blocking(&key, &UseKind::Encrypt, &mechanism, &[0; 16]);
    assert!(matches!(result, Err(TokenError::Busy(_))), "a blocking call does not wait");
    assert_eq!(began.elapsed(), limits::ATTEMPT);

    model.set_hung(false);
    token.check_health().await.expect("the health check succeeds");
    assert_eq!(token.check_for_hung_call(), None);
    assert_eq!(token.random(16).await.expect("it works").len(), 16);
}
