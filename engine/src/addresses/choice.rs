//! Which member should hold an address. Pure.

use keyraft_core::domain::{MemberId, VirtualAddress};
use keyraft_protocol::AddressState;

/// The first ready member of the order. A holder that may not be preempted comes before it.
pub(super) fn choose_holder(
    address: &VirtualAddress,
    ready: impl IntoIterator<Item = MemberId>,
    not_preempted: Option<MemberId>,
) -> Option<MemberId> {
    let keeps = |member| not_preempted == Some(member);
    let ranked = ready.into_iter().filter_map(|member| Some((!keeps(member), address.rank(member)?, member)));
    ranked.min().map(|(.., member)| member)
}

/// The holder among members that reach each other, but no primary. An address never moves away from its only holder,
/// because nothing would order the release and the takeover.
pub(super) fn choose_without_quorum<'a>(
    address: &VirtualAddress,
    states: impl IntoIterator<Item = (MemberId, &'a AddressState)>,
) -> Option<MemberId> {
    let precedence = |state: &AddressState| match state {
        AddressState::Held => Some(0),
        AddressState::HeldWithoutQuorum => Some(1),
        AddressState::Ready => Some(2),
        AddressState::Unable(_) => None,
    };
    let key = |(member, state)| Some((precedence(state)?, address.rank(member)?, member));
    states.into_iter().filter_map(key).min().map(|(.., member)| member)
}
