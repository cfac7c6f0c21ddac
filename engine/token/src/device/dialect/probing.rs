//! What is tried, and in which order, to find the dialect of a token.

use super::{Adaptation, Form};
use cryptoki_sys::{CKM_AES_KEY_WRAP_KWP, CKM_AES_KEY_WRAP_PAD};

/// The numbers that may mean RFC 5649 on a token. Those of vendors collide, so each is tried only on its own.
pub(crate) fn wrap_mechanisms(manufacturer: &str) -> Vec<u64> {
    const VENDORS: [(&[&str], u64); 2] = [
        (&["safenet", "gemalto", "thales"], 0x8000_0171),
        (&["amazon", "aws", "cavium", "marvell"], 0x8000_216F),
    ];
    let manufacturer = manufacturer.to_lowercase();
    let own = VENDORS.into_iter().filter(|(names, _)| names.iter().any(|name| manufacturer.contains(name)));
    [CKM_AES_KEY_WRAP_KWP, CKM_AES_KEY_WRAP_PAD].into_iter().chain(own.map(|(_, number)| number)).collect()
}

/// The fewest of `candidates` with which a call works. Likely omissions are tried first, because a refusal is fast
/// while a success may generate an RSA key. Each one is then tested for being needed, so that a brief error of the
/// device teaches nothing.
pub(crate) fn search(candidates: &[Adaptation], works: impl Fn(&Form) -> bool) -> Option<Form> {
    let (omissions, others): (Vec<_>, Vec<_>) =
        candidates.iter().partition(|candidate| matches!(candidate, Adaptation::Omit(_)));
    let combine = |(omitted, bits): (usize, usize)| -> Form {
        let chosen = others.iter().enumerate().filter(|(bit, _)| bits >> bit & 1 == 1);
        chosen.map(|(_, other)| other).chain(&omissions[..omitted]).copied().collect()
    };
    let all =
        (0..=omissions.len()).flat_map(|omitted| (0..1 << others.len()).map(move |bits| (omitted, bits)));
    let mut form = all.skip(1).map(combine).find(&works)?;
    for adaptation in form.clone() {
        form.remove(&adaptation);
        if !works(&form) && !works(&form) {
            form.insert(adaptation);
        }
    }
    Some(form)
}

#[cfg(test)]
mod tests {
    use super::Adaptation::{Omit, RawPoints, ValueLen};
    use super::*;
    use keyraft_core::domain::AttributeType as A;
    use std::cell::Cell;

    #[test]
    fn search_keeps_only_what_is_needed() {
        let candidates = [ValueLen, RawPoints, Omit(A::COPYABLE), Omit(A::MODIFIABLE), Omit(A::WRAP)];
        let needed = Form::from([RawPoints, Omit(A::COPYABLE), Omit(A::WRAP)]);
        let found = search(&candidates, |form| form.is_superset(&needed) && !form.contains(&ValueLen));
        assert_eq!(found, Some(needed));
        assert_eq!(search(&candidates, |_| false), None);
        for failures in 0..15 {
            let calls = Cell::new(0);
            let found = search(&candidates, |_| calls.replace(calls.get() + 1) >= failures);
            assert_eq!(found, Some(Form::new()), "after an outage of {failures} calls");
        }
    }

    #[test]
    fn numbers_of_vendors_are_tried_only_on_their_tokens() {
        assert_eq!(wrap_mechanisms("SoftHSM project"), [0x210B, 0x210A]);
        assert_eq!(wrap_mechanisms("Safenet, Inc."), [0x210B, 0x210A, 0x8000_0171]);
        assert_eq!(wrap_mechanisms("Marvell Semiconductors, Inc."), [0x210B, 0x210A, 0x8000_216F]);
    }
}
