//! Logins by JWT and by certificate, with an issuer on loopback.

use keyraft_launcher::issuer::{BINDING, Issuer};
use keyraft_node::exit::Exit;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::commands::{run, run_json, run_lines, shell};
use keyraft_tests::http::{HttpGroup, Reply};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::json;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::Arc;

const ISSUER: Issuer = Issuer(1);

/// Serves the issuer's documents under a certificate of `issuer-ca.pem`, and returns its address.
async fn start_issuer(http: &HttpGroup) -> String {
    let new = "openssl req -x509 -newkey ec -pkeyopt group:P-256 -noenc";
    let leaf = "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE -CA issuer-ca.pem -CAkey issuer-ca.key";
    let script = format!(
        "{new} -subj /CN=ca -keyout issuer-ca.key -out issuer-ca.pem; {new} -subj /CN=ci -keyout issuer.key -out issuer.pem {leaf}"
    );
    shell(http, &script).await;
    let chain = vec![CertificateDer::from_pem_file(http.path("issuer.pem")).expect("is PEM")];
    let key = PrivateKeyDer::from_pem_file(http.path("issuer.key")).expect("is PEM");
    let builder = ServerConfig::builder_with_provider(keyraft_client::tls::provider());
    let builder = builder.with_safe_default_protocol_versions().expect("has versions");
    let config = Arc::new(builder.with_no_client_auth().with_single_cert(chain, key).expect("fits"));
    let listener = TcpListener::bind("127.0.0.1:0").expect("binds");
    let url = format!("https://{}", listener.local_addr().expect("is bound"));
    let keys = format!("{url}/keys");
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let mut tls = StreamOwned::new(ServerConnection::new(config.clone()).expect("is valid"), stream);
            let lines = BufReader::new(&mut tls).lines().map_while(Result::ok);
            let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
            let (status, body) = match head.first().and_then(|line| line.split(' ').nth(1)) {
                Some("/.well-known/openid-configuration") => {
                    ("200 OK", json!({"jwks_uri": keys}).to_string())
                }
                Some("/keys") => ("200 OK", ISSUER.jwks()),
                Some("/large") => ("200 OK", " ".repeat(256 * 1024) + &ISSUER.jwks()),
                _ => ("302 Found\r\nLocation: /keys", String::new()),
            };
            let answer = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            let _ = tls.write_all(answer.as_bytes()).and_then(|()| tls.flush());
        }
    });
    url
}

fn token_of(reply: Reply) -> String {
    reply.expect(200)["auth"]["client_token"].as_str().expect("has a token").into()
}

#[tokio::test]
async fn workloads_log_in_and_no_secret_is_kept() {
    let http = HttpGroup::form(&[Embedded; 2]).await;
    let url = start_issuer(&http).await;
    run_lines(&http, "client add api --http\nclient add db --kmip\nclient add pin --out pin").await;
    let sources = [
        ("api", format!("--discovery-url {url} --ca issuer-ca.pem")),
        ("direct", format!("--jwks-url {url}/keys --ca issuer-ca.pem")),
        ("moved", format!("--jwks-url {url}/moved --ca issuer-ca.pem")),
        ("large", format!("--jwks-url {url}/large --ca issuer-ca.pem")),
        ("foreign", format!("--jwks-url {url}/keys --ca port-ca.pem")),
    ];
    for (role, source) in &sources {
        run_json(&http, &format!("client bind-jwt api --role {role} {BINDING} {source}")).await;
    }
    let log_in =
        |role: &str, jwt: &str| http.client(1, "").post("auth/jwt/login", json!({"role": role, "jwt": jwt}));
    let (jwt, other) = (ISSUER.jwt("job"), ISSUER.jwt("other-job"));
    let mut tokens = Vec::from(["api", "direct"].map(|role| token_of(log_in(role, &jwt))));
    assert_eq!(http.client(0, &tokens[0]).get("auth/token/lookup-self").data()["meta"]["client"], "api");
    for (role, reason) in [("moved", "302 Found"), ("large", "length limit"), ("foreign", "certificate")] {
        log_in(role, &jwt).assert_error(503, "cannot fetch the keys");
        let log = http.members[1].log();
        assert!(log.lines().any(|line| line.contains("KR1403") && line.contains(reason)), "{role}: {log}");
    }
    let refusals = [("api", &other), ("api", &Issuer(2).jwt("job")), ("none", &jwt)]
        .map(|(role, jwt)| log_in(role, jwt));
    assert!(refusals.iter().all(|it| it.status == 400 && it.text == refusals[0].text), "{refusals:?}");
    assert!(http.members[1].log().contains(r#"the claim sub is "other-job", and has to be "job""#));

    let with = |folder: &str, token: &str| http.client(1, token).with_certificate(http.path(folder));
    assert_eq!(with("pin", "").post("auth/cert/login", json!({})).status, 400);
    assert!(http.members[1].log().contains("keyraft client set pin --login certificate"));
    let of_db = token_of(with("db", "").post("auth/cert/login", json!({})));
    let clients = [with("db", &of_db), with("pin", &of_db), http.client(1, &of_db)];
    let renewals = clients.map(|mut it| it.post("auth/token/renew-self", json!({"increment": 7200})).status);
    assert_eq!(renewals, [200, 403, 403]);
    run_lines(&http, "client renew db --out db-2 --overlap 0s\nclient unbind-jwt api --role direct").await;
    tokens.extend([of_db, run(&http, 0, "client token api", Exit::Done).await.trim().to_string()]);
    let statuses = tokens.iter().map(|token| http.client(1, token).get("auth/token/lookup-self").status);
    assert_eq!(Vec::from_iter(statuses), [200, 403, 403, 200]);

    let audit = run(&http, 1, "audit export", Exit::Done).await;
    for parts in
        [["client:api", r#""subject":"job""#], [r#""outcome":"refused""#, r#""subject":"other-job""#]]
    {
        let has_all =
            |line: &str| parts.iter().chain(&[r#""issuer":"https://ci.test""#]).all(|it| line.contains(it));
        assert!(audit.lines().any(has_all), "{parts:?}: {audit}");
    }
    let signatures = [&jwt, &other].map(|jwt| jwt.rsplit('.').next().expect("has parts"));
    let secrets = Vec::from_iter(tokens.iter().map(String::as_str).chain(signatures)).join(" -e ");
    shell(&http, &format!("if grep -r -D skip -l -F -e {secrets} .; then exit 1; fi")).await;
}

#[tokio::test]
async fn library_issues_tokens_and_binds_jwts() -> Result<(), keyraft::Error> {
    use keyraft::{ClientRole, ConnectOptions, IssuerKeys, JwtBinding};

    let http = HttpGroup::form(&[Embedded]).await;
    run_json(&http, "operator add root --out root").await;
    let group = keyraft::Group::connect_with(ConnectOptions::new().operator(http.path("root"))?)?;
    let (admin, hour) = (group.admin(), std::time::Duration::from_secs(3600));
    let status = |token: &str| http.client(0, token).get("auth/token/lookup-self").status;
    admin.add_http_client("api", "default", ClientRole::User).await?;
    let issued = admin.issue_token("api", hour, hour).await?;
    assert_eq!(admin.tokens("api").await?, std::slice::from_ref(&issued.info));
    assert!(!format!("{issued:?}").contains(issued.secret()));

    let binding = JwtBinding::new("https://ci.test", "keyraft", "job", IssuerKeys::Given(ISSUER.jwks()));
    admin.bind_jwt("api", "ci", binding.clone()).await?;
    assert_eq!(admin.jwt_bindings().await?[0].binding, binding);
    let login = http.client(0, "").post("auth/jwt/login", json!({"role": "ci", "jwt": ISSUER.jwt("job")}));
    let tokens = [issued.secret(), &token_of(login)];
    assert_eq!(tokens.map(status), [200, 200]);
    admin.revoke_token("api", &issued.info.accessor).await?;
    assert_eq!(tokens.map(status), [403, 200]);
    admin.unbind_jwt("api", "ci").await?;
    assert_eq!(tokens.map(status), [403, 403]);
    Ok(())
}
