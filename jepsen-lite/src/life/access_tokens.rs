//! The steps about access tokens and JWT bindings. No member accepts a token that has expired, whose revocation was final,
//! or that is from before a restore. A group that is OK accepts every other token that it has committed.
//!
//! The client `api` has no other part in the model. What would add or remove it runs only while the group is OK, so no late
//! change surprises `apply`.

use super::operator::{Check, Checked, Life};
use super::site::{HttpPort, at_http_port};
use keyraft_core::domain::{Feature, LoginProof};
use keyraft_launcher::issuer::{BINDING, Issuer};
use std::time::Duration;

const ISSUER: Issuer = Issuer(1);
/// How many of the last tokens are tried after every step.
const TRIED_TOKENS: usize = 3;
/// By how much the group's time may differ from the simulation's.
const MARGIN: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub struct Token {
    text: String,
    accessor: String,
    is_from_jwt: bool,
    /// It expires after the first of these times, and before the second.
    expiry: (Duration, Duration),
    /// True while the group has to know it.
    is_certain: bool,
    /// True once no member may accept it.
    has_ended: bool,
}

impl Life<'_> {
    fn is_calm(&self, at: usize) -> bool {
        let has_feature = self.confirmed.get(&at).is_some_and(|it| it.status.supports(Feature::AccessTokens));
        has_feature && self.is_ok && !self.is_interrupted
    }

    fn add_http_client(&mut self, at: usize) -> bool {
        self.is_calm(at) && self.command(at, "client add api --http --partition default").is_ok()
    }

    fn note_token(
        &mut self,
        (text, accessor): (String, String),
        begun: Duration,
        seconds: u64,
        is_from_jwt: bool,
    ) {
        let life = Duration::from_secs(seconds);
        let (expiry, is_certain) =
            ((begun + life, self.site.now() + life), self.is_ok && !self.is_interrupted);
        self.tokens.push(Token { text, accessor, is_from_jwt, expiry, is_certain, has_ended: false });
        self.tokens.drain(..self.tokens.len().saturating_sub(TRIED_TOKENS));
    }

    pub fn issue_token(&mut self, at: usize, seconds: u64) -> Checked {
        let begun = self.site.now();
        if self.add_http_client(at)
            && let Ok(issued) = self.command(at, &format!("client token api --ttl {seconds}s"))
        {
            let text = |field: &str| issued[field].as_str().unwrap_or_default().to_string();
            self.note_token((text("token"), text("accessor")), begun, seconds, false);
        }
        Ok(())
    }

    pub fn bind_jwt(&mut self, at: usize) -> Checked {
        if self.add_http_client(at) {
            self.write("issuer-keys", ISSUER.jwks().as_bytes());
            self.attempt(at, &format!("client bind-jwt api {BINDING} --keys @issuer-keys"))?;
            self.attempt(at, "client resume api")?;
        }
        Ok(())
    }

    pub fn unbind_jwt(&mut self, at: usize) -> Checked {
        if self.is_calm(at) {
            let is_final = self.command(at, "client unbind-jwt api").is_ok() && self.promises_finality();
            self.end_tokens(|token| token.is_from_jwt, is_final);
        }
        Ok(())
    }

    pub fn log_in_by_jwt(&mut self, at: usize) -> Checked {
        let begun = self.site.now();
        let log_in = |port: HttpPort| async move {
            port.tokens.log_in(LoginProof::Jwt { role: "api", jwt: &ISSUER.jwt("job") }, None).await?.1.await
        };
        if let Some(Ok((text, valid))) = at_http_port(self.site, at, log_in) {
            self.count(if self.confirmed.contains_key(&at) {
                "logins by JWT"
            } else {
                "logins by JWT without a quorum"
            });
            let names = (text.expose().to_string(), valid.token.accessor.to_string());
            self.note_token(names, begun, valid.seconds_left(), true);
        }
        Ok(())
    }

    /// Renews the last token for an hour. A renewal that has failed may have happened.
    pub fn renew_token(&mut self, at: usize) -> Checked {
        let Some(Token { text, expiry, .. }) = self.tokens.last().cloned() else { return Ok(()) };
        let (begun, hour) = (self.site.now(), Duration::from_secs(3600));
        let renew =
            move |port: HttpPort| async move { port.tokens.renew(&text, Some(hour.as_secs()), None).await };
        let is_renewed = at_http_port(self.site, at, renew).is_some_and(|result| result.is_ok());
        let (is_committed, now) = (is_renewed && self.is_calm(at), self.site.now());
        if let Some(token) = self.tokens.last_mut().filter(|_| begun < expiry.1 + MARGIN) {
            token.expiry = (if is_committed { begun + hour } else { expiry.0 }, now + hour);
        }
        if is_renewed {
            self.count("tokens renewed");
        }
        Ok(())
    }

    /// Revokes the last token by an operator or by its holder, or all tokens.
    pub fn revoke_token(&mut self, at: usize, how: &str) -> Checked {
        let Some(Token { text, accessor, .. }) = self.tokens.last().cloned() else { return Ok(()) };
        let is_done = match how {
            "all" => self.command(at, "client revoke-token api --all").is_ok(),
            "one" => self.command(at, &format!("client revoke-token api {accessor}")).is_ok(),
            // The holder is not told whether its revocation is final.
            _ => {
                let revoke = move |port: HttpPort| async move { port.tokens.revoke(&text).await };
                at_http_port(self.site, at, revoke).is_some_and(|result| result.is_ok())
                    && self.is_calm(at)
                    && self.running().iter().all(|machine| self.confirmed.contains_key(machine))
            }
        };
        let is_final = is_done && self.promises_finality();
        self.end_tokens(|token| how == "all" || token.accessor == accessor, is_final);
        Ok(())
    }

    /// These tokens may have ended, or certainly have.
    pub fn end_tokens(&mut self, selects: impl Fn(&Token) -> bool, is_final: bool) {
        for token in self.tokens.iter_mut().filter(|token| selects(token)) {
            token.is_certain = false;
            token.has_ended |= is_final;
        }
    }

    /// Every running member is shown the last tokens, whether it has a quorum or not.
    pub fn check_tokens(&mut self) -> Checked {
        // A disk that was rolled back may lack a token, or its revocation.
        if self.model.may_have_forked {
            self.tokens.iter_mut().for_each(|token| (token.is_certain, token.has_ended) = (false, false));
        }
        for (at, token) in self
            .running()
            .into_iter()
            .flat_map(|at| self.tokens.iter().map(move |it| (at, it.clone())))
            .collect::<Vec<_>>()
        {
            let (Token { text, accessor, expiry, is_certain, has_ended, .. }, now) = (token, self.site.now());
            let is_due =
                is_certain && now + MARGIN < expiry.0 && self.is_ok && self.confirmed.contains_key(&at);
            let accepts = move |port: HttpPort| async move {
                port.tokens.known(&text).is_some() || is_due && port.tokens.authenticate(&text).await.is_ok()
            };
            match at_http_port(self.site, at, accepts) {
                Some(true) if has_ended => {
                    return Check::Finality
                        .fails(format!("m{at} accepts the access token {accessor}, which has ended"));
                }
                Some(true) if now > expiry.1 + MARGIN => {
                    return Check::Effects
                        .fails(format!("m{at} accepts the expired access token {accessor}"));
                }
                Some(false) if is_due => {
                    return Check::Effects.fails(format!("m{at} refuses the valid access token {accessor}"));
                }
                Some(true) => self.count("tokens accepted"),
                Some(false) if has_ended => self.count("ended tokens refused"),
                Some(false) if now > expiry.1 => self.count("expired tokens refused"),
                Some(false) | None => {}
            }
        }
        Ok(())
    }
}
