//! Who may use a group: PINs, clients, operators and their certificates.
//!
//! A client or an operator makes its own TLS key, and sends only a certificate request. The primary signs it and
//! lists the key in the log, and a certificate counts only while its key is listed. A request that takes access away
//! is declared as `revoking`. A member that is cut off still allows that access, so the sender follows it with
//! `AwaitFinality`.

pub(crate) mod certificates; // the expiry of certificates, and the KMIP CA
mod changes; // what is declared about an operator's stored change
pub(crate) mod management; // host configurations, partitions, clients and operators
pub(crate) mod topology; // what applications fetch

macro_rules! client_requests { ($($others:tt)*) => { collect_requests! { $($others)*
    /// Sets a PIN of a partition, which also unlocks it for all clients.
    SetPin {
        partition: Name,
        role: Role,
        pin: SecretBytes,
        /// How long the old PIN and its logins stay valid. With 0, they end at once.
        keep_old_seconds: u64,
    } = 10 => write(Base)
        .once()
        .revoking(true)
        .guarded_as(Guarded::Action(
            GuardedAction::SetPin(partition.clone(), *role),
            Some(format!("the old PIN stays valid for {keep_old_seconds} s")),
        ))
        .with("role", role)
        .with("keep_old_seconds", keep_old_seconds)
        .audited("pin set", match keep_old_seconds {
            0 => role.to_string(),
            seconds => format!("{role}, keeps the old PIN for {seconds} s"),
        });

    /// Adds an application, and signs its certificate.
    AddClient {
        name: ApplicationName,
        /// A certificate request with the application's own TLS key (PKCS#10 DER), without a subject.
        signing_request: Vec<u8>,
        /// The host configuration that it is bound to.
        host_config: Option<Name>,
    } = 11 => write(Base)
        .once()
        .issuing_client_key(true)
        .guarded_as(Guarded::Certification(
            name,
            signing_request,
            Certification::of_default_client(host_config.clone()),
        ))
        .with("client", name)
        .with_some("host_config", host_config)
        .audited("client add", name),
        fn add_client -> Certified { Answer::Certified { certificate, topology } => (certificate, topology) };

    /// Removes an application.
    RemoveClient(name: ApplicationName) = 12 =>
        write(Base).once().revoking(true).with("client", name).audited("client remove", name);

    /// The applications that have a certificate.
    Clients = 13 => listing(Base),
        fn clients -> Vec<ClientRow> { Answer::Clients(rows) => rows };

    /// Reads or changes host configurations and operators.
    Management(request: Box<ManagementRequest>) = 24 => request.info();

    /// Succeeds when the revocations after this entry are final. An error names the members that lack one.
    AwaitFinality(after: LogIndex) = 58 => primary_read(Finality).sent_by(Senders::AllOperators),
        fn await_finality -> () { Answer::Done => () };

    /// The members and a host configuration, signed by the member. Any member answers immediately.
    // Applications would take that of a member in conflict for newer than the group's.
    Topology {
        /// The application that asks. Set by the member that accepted the connection.
        application: Option<ApplicationName>,
        /// The host configuration. None for the one that the application is bound to.
        host_config: Option<Name>,
        /// A certificate to renew, DER. It may have expired, or come from an earlier CA.
        renew: Option<Vec<u8>>,
    } = 23 => diagnostic(Base).in_conflict(false).sent_by(Senders::AllButSocketUsers),
        fn topology(renew: Option<Vec<u8>>) -> SignedTopology { Answer::Topology(signed) => signed }
            for ClientRequest::Topology { application: None, host_config: None, renew };

    /// When the certificates of KMIP ports and clients expire.
    Certificates = 46 => diagnostic(Base),
        fn certificates -> CertificateReport { Answer::Certificates(report) => report };

    /// Reads or replaces the CA of the KMIP ports.
    KmipAuthority(request: KmipAuthorityRequest) = 47 => request.info(),
        fn kmip_authority -> Vec<Vec<u8>> { Answer::KmipAuthorities(certificates) => certificates };
}}}
pub(crate) use client_requests;
