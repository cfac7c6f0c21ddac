//! JWTs, the keys of their issuers, and samples of the messages and entries about access tokens.

use crate::run::fuzz;
use crate::samples::request;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    AccessToken, Accessor, BoundRole, Fingerprint, HttpLoginChange, IssuerKeys, JwtBinding, LogIndex,
    ManagementChange, Name, PartitionId, TokenChange, TokenLife, TokenOrigin, ValueLeaseId,
};
use keyraft_launcher::issuer::Issuer;
use keyraft_protocol::{Answer, ClientRequest, TokenRequest};
use keyraft_state::{Author, Authorship, Command, LeaseChange, ObjectChange};

const HASH: Fingerprint = Fingerprint([7; 32]);

fn name() -> Name {
    "api".parse().expect("is a name")
}

fn tokens() -> [AccessToken; 3] {
    let jwt = TokenOrigin::Jwt { role: name(), bound: LogIndex(9), subject: "job".into() };
    [TokenOrigin::Operator(crate::partitions::issuer()), TokenOrigin::Certificate(HASH), jwt]
        .map(|origin| AccessToken::new(HASH, name(), origin, TokenLife::default(), UnixMillis(5)))
}

pub fn bindings() -> [JwtBinding; 2] {
    let fetched =
        IssuerKeys::of(None, None, Some("https://ci".into()), Some("CA".into())).expect("is one source");
    [IssuerKeys::Given("{}".into()), fetched].map(|keys| JwtBinding {
        issuer: "https://ci".into(),
        audience: "keyraft".into(),
        subject: "job".into(),
        claims: [("ref".into(), "main".into())].into(),
        keys,
        life: TokenLife::default(),
    })
}

fn token_changes() -> impl Iterator<Item = TokenChange> {
    let (accessor, time) = (Accessor::of(HASH), UnixMillis(9));
    let additions =
        tokens().map(|it| TokenChange::Add { hash: HASH, token: it.into(), generation: LogIndex(3) });
    additions.into_iter().chain([
        TokenChange::Renew(name(), accessor, time),
        TokenChange::Revoke(name(), accessor),
        TokenChange::Drop(vec![(accessor, time)]),
    ])
}

pub fn commands() -> impl Iterator<Item = Command> {
    let others = [
        HttpLoginChange::AddClient(crate::partitions::new_client()),
        HttpLoginChange::RevokeTokens(Some(Accessor::of(HASH))),
        HttpLoginChange::Unbind(name()),
    ];
    let changes = bindings().map(|it| HttpLoginChange::Bind(name(), it.into())).into_iter().chain(others);
    let manage =
        |it| Command::Manage { request: context(), change: ManagementChange::HttpLogin(name(), it).into() };
    let grant = |author, record| Command::ChangeObjects {
        request: context(),
        author,
        change: ObjectChange::Lease(LeaseChange::Grant(ValueLeaseId(9), 1000)),
        record,
    };
    let (author, member) = (Author::operator(PartitionId::DEFAULT), crate::samples::MEMBER);
    let record = Box::new(keyraft_state::CarriedRecord {
        member,
        process: 7,
        number: 8,
        written: LogIndex(9),
        generation: crate::samples::GENERATION,
        sealed: keyraft_core::domain::Envelope { nonce: [1; 12], sealed: vec![2; 20] },
    });
    let of_objects = [
        grant(Authorship::Scoped(author.clone(), LogIndex(9)), None),
        grant(Authorship::Scoped(author.clone(), LogIndex(9)), Some(record.clone())),
        grant(Authorship::Checked(author), Some(record)),
        Command::ReleaseRecords(member, LogIndex(9)),
    ];
    changes.map(manage).chain(token_changes().map(Command::Tokens)).chain(of_objects)
}

pub fn outcomes() -> [keyraft_state::CommandResult; 6] {
    use keyraft_state::ManagementRejection as Why;
    let rejections = [
        Why::NeedsPin(name()),
        Why::NoSuchToken(name(), Accessor::of(HASH)),
        Why::TokenEnded(name()),
        Why::NoSuchRole(name(), name()),
        Why::RoleInUse(name(), name()),
        Why::TooManyRoles,
    ];
    rejections.map(|why| keyraft_state::CommandResult::Rejected(why.into()))
}

fn context() -> keyraft_state::RequestContext {
    keyraft_state::RequestContext {
        id: request(),
        watermark: 1,
        parameters: [9; 16],
        generation: crate::samples::GENERATION,
    }
}

pub fn requests() -> impl Iterator<Item = ClientRequest> {
    let of_operators = [
        TokenRequest::Issue { client: name(), hash: HASH, life: TokenLife::default() },
        TokenRequest::List { client: Some(name()), after: Some(Accessor::of(HASH)) },
        TokenRequest::Bindings { after: Some(name()) },
    ];
    of_operators.into_iter().chain(token_changes().map(TokenRequest::Commit)).map(ClientRequest::from)
}

pub fn answers() -> [Answer; 2] {
    let ([binding, _], bound_by) = (bindings(), Some(crate::partitions::issuer()));
    let row = BoundRole { client: name(), binding, bound: LogIndex(9), bound_by, is_suspended: true };
    [Answer::AccessTokens(tokens().into()), Answer::JwtBindings([(name(), row)].into())]
}

#[test]
fn jwts_and_the_keys_of_issuers() {
    let pem = "-----BEGIN PUBLIC KEY-----\nMCowBQYDK2VwAyEAGb9ECWmEzf6FQbrBZ9w7lshQhqowtrbLDFw4rXAxZuE=\n-----END PUBLIC KEY-----";
    let keys = Issuer(1).jwks();
    fuzz(vec![Issuer(1).jwt("job").into(), keys.clone().into(), pem.into()], |bytes| {
        keyraft_engine::fuzz_api::jwt(bytes, &keys)
    });
}
