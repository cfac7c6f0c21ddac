//! A login lasts as long as the application's sessions. Its ticket is renewed once a day.

use super::*;
use crate::slot::Slot;
use keyraft_client::domain::ClientId;
use keyraft_client::protocol::{Role, Ticket};

/// The ticket of a login, identified by its number.
pub(super) fn ticket(number: u64) -> Ticket {
    Ticket {
        client: ClientId { born: LogIndex(1), nonce: number },
        who: Principal::default(),
        role: Role::User,
        pin: None,
    }
}

#[test]
fn old_login_ticket_is_renewed_once() {
    let members = [SimulatedMember::new(Behaviour::Answers(listing::answer))];
    let slot = Slot::new(&group(&members));
    slot.replace_ticket(ticket(1));
    let calls_after_read = || {
        slot.request(SlotRequest::Read(ObjectId(1)), CallClass::Search).expect("is answered");
        members[0].calls()
    };
    assert_eq!(calls_after_read(), 1);
    slot.backdate_ticket();
    assert_eq!(calls_after_read(), 3, "the ticket is renewed first");
    assert_eq!(calls_after_read(), 4, "the new ticket is recent");
}
