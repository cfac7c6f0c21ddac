//! A group with one caller of each kind.

mod callers;
mod key_owner;
mod key_uses;
mod scopes;

use crate::{Action, Caller, Facts, Permit, Refusal, authorize};
use cryptoki_sys::{CKF_SIGN, CKM_ECDSA, CKR_USER_NOT_LOGGED_IN};
use keyraft_core::domain::*;
use keyraft_protocol::{ApiError, ApiResult, SlotCall, SlotRequest, Ticket};
use keyraft_state::{Authority, Bootstrap, Command, CommandResult, Smk, State};

const TLS: Fingerprint = Fingerprint([7; 32]);

fn name(text: &str) -> Name {
    text.parse().expect("is a name")
}

fn code<T>(result: ApiResult<T>) -> u64 {
    result.map(drop).expect_err("is refused").ckr()
}

fn apply(state: &mut State, command: Command) {
    assert_eq!(state.apply(LogIndex(state.applied().0 + 1), command).outcome, CommandResult::Applied);
}

/// It has the client `web`, the operator `ann`, the read-only operator `bob`, and a token that signs by CKM_ECDSA.
fn group() -> State {
    let profile = TokenCapabilities {
        mechanisms: vec![MechanismInfo { number: CKM_ECDSA, min_key: 256, max_key: 256, flags: CKF_SIGN }],
        ..TokenCapabilities::default()
    };
    let info = MemberInfo {
        release: Release::BUILT,
        name: "one".into(),
        domains: vec![DomainId { name: "test".into(), check: [0; 2] }],
        address: "one:7100".into(),
        tls: Fingerprint([1; 32]),
        transport_key: vec![2; 4],
        profile,
    };
    let (generation, sealed_key) = (Generation(1), Envelope { nonce: [0; 12], sealed: vec![5; 3] });
    let bootstrap = Bootstrap {
        group: GroupId([1; 8]),
        epoch: ClusterEpoch(1),
        label: "keys".into(),
        info,
        smk: Smk { generation, self_blob: vec![3; 40], recovery: Vec::new(), cloning: None },
        authority: Authority { generation, certificate: vec![4], sealed_key },
        options: Options::default(),
    };
    let mut state = State::default();
    apply(&mut state, Command::Bootstrap(Box::new(bootstrap)));
    apply(&mut state, Command::AddClient { name: name("web"), tls: TLS, host_config: None });
    apply(
        &mut state,
        Command::AddOperator { name: name("ann"), tls: Fingerprint([8; 32]), is_read_only: false },
    );
    apply(
        &mut state,
        Command::AddOperator { name: name("bob"), tls: Fingerprint([9; 32]), is_read_only: true },
    );
    state
}

fn ticket(role: Role) -> Ticket {
    Ticket { client: ClientId { born: LogIndex(0), nonce: 0 }, who: Principal::of_user(5), role, pin: None }
}

/// `is_valid` says whether the member accepts the call's ticket.
fn decide<'a>(caller: &'a Caller, call: &'a SlotCall, is_valid: bool) -> Result<Permit<'a>, Refusal> {
    let verified = if is_valid { Ok(()) } else { Err(ApiError::pkcs11(CKR_USER_NOT_LOGGED_IN, "forged")) };
    let facts =
        Facts { member: MemberId(1), now: 0, is_delegated: false, verify_ticket: &|_, _| verified.clone() };
    authorize(&group(), caller, Action::Call(call), &facts)
}

/// The permit of a user of the socket that is logged in with this role.
fn permit(role: Option<Role>) -> Permit<'static> {
    let call = SlotCall {
        who: Principal::of_user(5),
        ticket: role.map(ticket),
        ..SlotCall::new(SlotRequest::Read(ObjectId(1)))
    };
    decide(&Caller::SlotUser, Box::leak(Box::new(call)), true).expect("is permitted")
}
