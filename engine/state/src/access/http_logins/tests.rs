use super::*;
use crate::access::management::tests::command;
use crate::tests::fixtures::{apply, group_of_three};
use crate::{Command, CommandResult, RequestState};
use keyraft_core::codec::{decode, encode};
use keyraft_core::domain::{
    Certification, ClientRole, KeyDefaults, ManagementChange as M, NewClient, TokenLife,
};

const TLS: Fingerprint = Fingerprint([9; 32]);
/// The tokens of [`group`]: of the operator `ann`, of the certificate, and of the binding.
const ALL: [u8; 3] = [1, 2, 3];

fn name(text: &str) -> Name {
    text.parse().expect("is a name")
}

fn accessor(number: u8) -> Accessor {
    Accessor([number; 8])
}

fn ann() -> KeyIssuer {
    KeyIssuer { who: Principal::of_operator(&"ann"), was_limited: true }
}

fn run(state: &mut State, command: Command) -> Result<(), Rejection> {
    match apply(state, command) {
        CommandResult::Rejected(why) | CommandResult::Request(RequestState::Rejected(why)) => Err(why),
        _ => Ok(()),
    }
}

fn manage(state: &mut State, change: M) -> Result<(), Rejection> {
    let command = command(state.applied().0, change);
    run(state, command)
}

fn of_web(change: HttpLoginChange) -> M {
    M::HttpLogin(name("web"), change)
}

fn add_client(client: &str) -> M {
    let (role, login, keys) = (ClientRole::User, LoginMethod::Certificate, KeyDefaults::Protected);
    let new =
        NewClient { partition: Some(name("default")), role, host_config: None, login, keys, scope: None };
    M::HttpLogin(name(client), HttpLoginChange::AddClient(new))
}

fn bind(role: &str, subject: &str) -> HttpLoginChange {
    let binding = JwtBinding {
        issuer: "ci".into(),
        audience: "keyraft".into(),
        subject: subject.into(),
        claims: [].into(),
        keys: IssuerKeys::Given("{}".into()),
        life: TokenLife::default(),
    };
    HttpLoginChange::Bind(name(role), binding.into())
}

fn login(state: &State, number: u8) -> Command {
    let bound = state.jwt_binding(&name("web")).map(|it| it.bound).unwrap_or_default();
    let origin = match number {
        1 => TokenOrigin::Operator(ann()),
        2 => TokenOrigin::Certificate(TLS),
        _ => TokenOrigin::Jwt { role: name("web"), bound, subject: "job".into() },
    };
    let hash = Fingerprint([number; 32]);
    let token = AccessToken::new(hash, name("web"), origin, TokenLife::default(), UnixMillis(0)).into();
    Command::Tokens(TokenChange::Add { hash, token, generation: state.token_generation(&name("web")) })
}

/// The client `web` with a TLS key and a binding, and the logins that it has not committed yet.
fn group() -> (State, [Command; 3]) {
    let mut state = group_of_three();
    let operator = Command::AddOperator { name: name("ann"), tls: Fingerprint([8; 32]), is_read_only: false };
    run(&mut state, operator).expect("is new");
    let certify = M::Certify(name("web"), TLS, Certification::ReplaceClient { keep_old: true });
    for change in [add_client("web"), certify, of_web(bind("web", "job"))] {
        manage(&mut state, change).expect("is valid");
    }
    let logins = ALL.map(|number| login(&state, number));
    (state, logins)
}

fn commit(state: &mut State, logins: &[Command]) {
    logins.iter().for_each(|login| _ = run(state, login.clone()));
}

fn valid(state: &State) -> Vec<u8> {
    let rows = state.access_tokens().after(None).filter(|row| !row.is_revoked);
    rows.inspect(|row| assert_eq!(state.check_access_token(row), Ok(()))).map(|row| row.hash.0[0]).collect()
}

#[test]
fn token_ends_with_what_it_rests_on_and_no_delayed_login_brings_it_back() {
    let replace =
        |keep_old| M::Certify(name("web"), Fingerprint([7; 32]), Certification::ReplaceClient { keep_old });
    let set_login = |method| M::SetLogin { client: name("web"), method };
    let cases: [(Vec<M>, &[u8]); 10] = [
        (vec![of_web(bind("web", "job")), replace(true)], &ALL),
        (vec![of_web(HttpLoginChange::RevokeTokens(Some(accessor(3))))], &[1, 2]),
        (vec![of_web(HttpLoginChange::RevokeTokens(None))], &[]),
        (vec![of_web(bind("web", "other")), of_web(bind("web", "job"))], &[1, 2]),
        (vec![of_web(HttpLoginChange::Unbind(name("web")))], &[1, 2]),
        (vec![replace(true), M::RevokeOldKeys(name("web"))], &[1, 3]),
        (vec![replace(false)], &[]),
        (vec![set_login(LoginMethod::Pin)], &[]),
        (vec![set_login(LoginMethod::Pin), set_login(LoginMethod::Certificate)], &[]),
        (vec![M::SuspendOperator(name("ann")), M::ResumeOperator(name("ann"))], &[2, 3]),
    ];
    for (changes, expected) in cases {
        let (mut state, logins) = group();
        commit(&mut state, &logins);
        let before = state.last_revocation();
        changes.iter().for_each(|change| manage(&mut state, change.clone()).expect("is valid"));
        assert_eq!(valid(&state), expected, "{changes:?}");
        assert_eq!(state.last_revocation() > before, expected != ALL, "{changes:?}");
        commit(&mut state, &logins);
        assert_eq!(valid(&state), expected, "{changes:?}");
        assert_eq!(decode(&encode(&state).expect("encodes"), 99_999).as_ref(), Ok(&state));
    }
}

#[test]
fn later_client_with_the_name_inherits_nothing() {
    let (mut state, logins) = group();
    assert_eq!(state.first_key_of(&name("web")), Some(TLS));
    commit(&mut state, &logins);
    run(&mut state, Command::RemoveClient { name: name("web") }).expect("exists");
    assert_eq!(state.http_logins, HttpLogins::default());
    manage(&mut state, add_client("web")).expect("is new");
    commit(&mut state, &logins);
    assert_eq!(state.http_logins, HttpLogins::default());
}

#[test]
fn restore_ends_tokens_and_suspends_bindings() {
    let (mut state, logins) = group();
    commit(&mut state, &logins);
    state.suspend_clients();
    commit(&mut state, &logins[1..]);
    assert_eq!(valid(&state), [0; 0]);
    manage(&mut state, M::ResumeClients(Some(Principal::of_application(&name("web"))))).expect("exists");
    assert_eq!(valid(&state), [0; 0]);
    let new = login(&state, 4);
    commit(&mut state, &[new]);
    assert_eq!(valid(&state), [4]);
}

#[test]
fn same_binding_works_at_once_when_it_is_made_again_after_a_restore() {
    let (mut state, logins) = group();
    state.suspend_clients();
    let before = state.last_revocation();
    manage(&mut state, of_web(bind("web", "job"))).expect("is valid");
    let new = login(&state, 4);
    commit(&mut state, &[logins[2].clone(), new]);
    assert_eq!((valid(&state), state.last_revocation()), (vec![4], before));
}

#[test]
fn renewal_is_capped_outlives_an_older_expiry_and_ends_with_a_revocation() {
    let (mut state, logins) = group();
    commit(&mut state, &logins);
    let renew = |end| Command::Tokens(TokenChange::Renew(name("web"), accessor(2), UnixMillis(end)));
    let expired = TokenChange::Drop([1, 2].map(|number| (accessor(number), UnixMillis(3_600_000))).into());
    commit(&mut state, &[renew(u64::MAX), renew(5), Command::Tokens(expired)]);
    assert_eq!(valid(&state), [2, 3]);
    assert_eq!(state.access_tokens().get(accessor(2)).map(|row| row.token.expires.0), Some(86_400_000));
    let revoke = |client| Command::Tokens(TokenChange::Revoke(name(client), accessor(2)));
    assert!(run(&mut state, revoke("other")).is_err() && run(&mut state, revoke("web")).is_ok());
    assert_eq!(state.last_revocation(), state.applied());
    assert_eq!(run(&mut state, renew(5)), Err(ManagementRejection::TokenEnded(name("web")).into()));
}

#[test]
fn role_belongs_to_one_client_without_a_pin_and_has_its_origin() {
    let (mut state, _) = group();
    manage(&mut state, add_client("db")).expect("is new");
    let of_db = |role| M::HttpLogin(name("db"), bind(role, "job"));
    assert_eq!(
        manage(&mut state, of_db("web")),
        Err(ManagementRejection::RoleInUse(name("web"), name("web")).into())
    );
    assert!(manage(&mut state, of_web(bind("db", "job"))).is_err());
    assert!(manage(&mut state, M::HttpLogin(name("db"), HttpLoginChange::Unbind(name("web")))).is_err());

    let by_ann = command(state.applied().0, of_db("db")).issued_by(Some(ann()), None);
    run(&mut state, by_ann).expect("is free");
    assert_eq!(
        ["db", "web"].map(|client| state.limited_login_issuer(&name(client))),
        [Some(ann().who), None]
    );
    let more =
        (0..99).filter(|number| manage(&mut state, of_web(bind(&format!("r{number}"), "job"))).is_ok());
    assert_eq!(1 + more.count(), limits::JWT_BINDINGS_EACH_MAX);

    manage(&mut state, M::SetLogin { client: name("db"), method: LoginMethod::Pin }).expect("exists");
    assert_eq!(manage(&mut state, of_db("other")), Err(ManagementRejection::NeedsPin(name("db")).into()));
}
