//! A web service that issues JWTs. Each of its copies is a member, so all sign with the same key.
//!
//! `jwt_service DIR MEMBER_ADDRESS LISTEN` takes `TOKEN_PIN` and `DOMAIN_SECRET` from the environment. At its first
//! start, the first copy also needs the public `RECOVERY_KEY`, and each other copy an `INVITATION`, which
//! `keyraft --socket DIR/keyraft.sock invite` prints. A real service authenticates whoever asks for a token.

use axum::extract::{Path, State};
use axum::{Router, http::StatusCode, routing::get};
use data_encoding::BASE64URL_NOPAD as BASE64;
use keyraft::{Key, KeySpec, MemberOptions};
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let [_, dir, address, listen] = &Vec::from_iter(std::env::args())[..] else {
        return Err("usage: jwt_service DIR MEMBER_ADDRESS LISTEN".into());
    };
    let var = |name| std::env::var(name).map_err(|_| format!("{name} is not set"));
    let options = MemberOptions::new(dir, address).token_pin(var("TOKEN_PIN")?);
    let options = options.domain("jwt", var("DOMAIN_SECRET")?);
    let member = match var("INVITATION") {
        _ if options.exists() => options.start().await?,
        Ok(invitation) => options.join(&invitation).await?,
        Err(_) => options.recovery_key(var("RECOVERY_KEY")?).create_group("jwt").await?,
    };
    member.ready().await?;
    let key = member.group().find_or_generate("jwt", KeySpec::ec_p256().sign_only()).await?;
    let jwks = format!(r#"{{"keys":[{}]}}"#, key.public_jwk().ok_or("the key has no JWK")?);

    let routes = Router::new().route("/token/{subject}", get(token)).route("/jwks", get(jwks));
    let mut terminate = signal(SignalKind::terminate())?;
    let listener = tokio::net::TcpListener::bind(listen).await?;
    println!("listening on {}", listener.local_addr()?);
    tokio::select! {
        served = axum::serve(listener, routes.with_state(key)) => served?,
        why = member.failed() => return Err(why.into()),
        _ = terminate.recv() => member.stop().await,
    }
    Ok(())
}

async fn token(State(key): State<Key>, Path(subject): Path<String>) -> Result<String, (StatusCode, String)> {
    let expiry = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() + 600;
    let header = json!({"alg": key.jose_algorithm(), "kid": key.jwk_thumbprint()});
    let parts = [header, json!({"sub": subject, "exp": expiry})];
    let signed = parts.map(|part| BASE64.encode(part.to_string().as_bytes())).join(".");
    match key.sign_fixed(signed.clone()).await {
        Ok(signature) => Ok(format!("{signed}.{}", BASE64.encode(&signature))),
        Err(error) => Err((StatusCode::SERVICE_UNAVAILABLE, error.to_string())),
    }
}
