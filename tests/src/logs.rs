//! Waits for lines in the logs of members.

use crate::eventually;
use crate::group::Member;

/// Waits until one of the members has logged a line that contains all of these texts.
pub async fn wait_logged<'a>(members: impl IntoIterator<Item = &'a Member>, texts: &[&str]) {
    let members: Vec<&Member> = members.into_iter().collect();
    let has_texts = |line: &str| texts.iter().all(|text| line.contains(*text));
    let is_logged = || members.iter().any(|member| member.log().lines().any(has_texts));
    eventually(async || if is_logged() { Ok(()) } else { Err(format!("{texts:?} is not logged")) }).await;
}
