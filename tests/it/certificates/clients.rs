//! Tests of the port for clients.

use std::{
    fs,
    io::{self, Read as _, Write as _},
    net::TcpStream,
    os::unix::fs::PermissionsExt as _,
    sync::Arc,
};

use aws_lc_rs::{
    encoding::{AsDer as _, EcPrivateKeyRfc5915Der},
    signature::{ECDSA_P521_SHA512_ASN1_SIGNING, EcdsaKeyPair},
};
use rcgen::{BasicConstraints, CertifiedIssuer, IsCa, KeyPair, SanType, date_time_ymd};
use tokio_rustls::rustls::{
    CipherSuite, ClientConfig, ClientConnection, HandshakeKind, ProtocolVersion, RootCertStore, StreamOwned,
    crypto::aws_lc_rs::default_provider,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    version::{TLS12, TLS13},
};

use super::pki::{Pki, params, pem};
use crate::{
    files::revgate,
    support::{ANSWER_MAX, Server, wait_until},
    tls::tls_address,
};

const URLS: &str = "--listen-client-urls http://127.0.0.1:0,https://127.0.0.1:0";
const SERVER: &str = "--cert-file=@server.crt --key-file=@server.key --trusted-ca-file=@ca.crt";

type Stream = StreamOwned<ClientConnection, TcpStream>;

/// Returns a CA that has signed the certificates `server`, `ann` and `bob`.
fn pki() -> Pki {
    let pki = Pki::new();
    for name in ["server", "ann", "bob"] {
        pki.issue(name, |_| {});
    }
    pki
}

fn start(pki: &Pki, flags: &str) -> Server {
    let flags = pki.arguments(&format!("{URLS} {flags}"));
    Server::start_with(&pki.path("data"), &flags.iter().map(String::as_str).collect::<Vec<_>>())
}

/// Writes a key with the command-line client and the given options. Returns its error.
fn put_with(pki: &Pki, server: &Server, options: &str) -> Result<(), String> {
    let arguments = pki.arguments(&format!("put a b --endpoint=https://{} {options}", tls_address(server)));
    let (code, _, error) = revgate(&arguments.iter().map(String::as_str).collect::<Vec<_>>());
    if code == 0 { Ok(()) } else { Err(error) }
}

fn put_as(pki: &Pki, server: &Server, name: &str) -> Result<(), String> {
    put_with(pki, server, &format!("--cacert=@ca.crt --cert=@{name}.crt --key=@{name}.key"))
}

fn wait_for_log(server: &Server, text: &str) {
    wait_until(text, ANSWER_MAX, || server.output().contains(text).then_some(()));
}

/// Returns the settings of a client that offers one version and resumes its sessions.
fn client(pki: &Pki, name: &str, version: ProtocolVersion) -> Arc<ClientConfig> {
    let certificate = |name: &str| CertificateDer::from_pem_file(pki.path(&format!("{name}.crt"))).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(certificate("ca")).unwrap();
    let key = PrivateKeyDer::from_pem_file(pki.path(&format!("{name}.key"))).unwrap();
    let builder = ClientConfig::builder_with_provider(default_provider().into())
        .with_protocol_versions(&[if version == TLS12.version { &TLS12 } else { &TLS13 }]);
    builder.unwrap().with_root_certificates(roots).with_client_auth_cert(vec![certificate(name)], key).unwrap().into()
}

/// Opens a connection, and completes one request on it.
fn connect(server: &Server, config: &Arc<ClientConfig>) -> io::Result<Stream> {
    let socket = TcpStream::connect(tls_address(server))?;
    socket.set_read_timeout(Some(ANSWER_MAX))?;
    let connection = ClientConnection::new(Arc::clone(config), "127.0.0.1".try_into().unwrap()).unwrap();
    let mut stream = StreamOwned::new(connection, socket);
    request(&mut stream).map(|()| stream)
}

fn request(stream: &mut Stream) -> io::Result<()> {
    stream.write_all(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n")?;
    let mut byte = [0];
    while byte != *b"}" {
        stream.read_exact(&mut byte)?;
    }
    Ok(())
}

#[test]
fn accepts_the_forms_of_certificates_and_keys_that_etcd_accepts() {
    let pki = pki();
    pki.issue_version_1("old");
    pki.issue("authority", |params| params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained));
    for (name, label) in [("server", "EC PRIVATE KEY"), ("mislabeled", "PRIVATE KEY")] {
        let pair = EcdsaKeyPair::generate(&ECDSA_P521_SHA512_ASN1_SIGNING).unwrap();
        pki.issue_for(name, KeyPair::try_from(pair.to_pkcs8v1().unwrap().as_ref()).unwrap(), |_| {});
        let sec1: EcPrivateKeyRfc5915Der<'_> = pair.private_key().as_der().unwrap();
        pki.write(&format!("{name}.key"), pem("EC PARAMETERS", b"curve") + &pem(label, sec1.as_ref()));
    }
    let alone =
        CertifiedIssuer::self_signed(params("alone"), KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
            .unwrap();
    pki.store("alone", &alone);
    pki.write("ca.crt", fs::read_to_string(pki.path("ca.crt")).unwrap() + &alone.pem());
    for version in ["TLS1.2", "TLS1.3"] {
        let server = start(&pki, &format!("{SERVER} --tls-max-version={version}"));
        for name in ["old", "authority", "mislabeled", "alone"] {
            assert_eq!(put_as(&pki, &server, name), Ok(()), "{name} with {version}");
        }
    }
}

#[test]
fn a_certificate_is_useless_without_its_key() {
    let pki = pki();
    let server = start(&pki, SERVER);
    let chain = vec![CertificateDer::from_pem_file(pki.path("ann.crt")).unwrap()];
    let key = PrivateKeyDer::from_pem_file(pki.path("bob.key")).unwrap();
    let mismatched = tokio_rustls::rustls::sign::CertifiedKey::new(
        chain,
        default_provider().key_provider.load_private_key(key).unwrap(),
    );
    for version in [TLS12.version, TLS13.version] {
        let mut config = ClientConfig::clone(&client(&pki, "ann", version));
        connect(&server, &config.clone().into()).unwrap();
        config.client_auth_cert_resolver =
            Arc::new(tokio_rustls::rustls::sign::SingleCertAndKey::from(mismatched.clone()));
        connect(&server, &config.into()).unwrap_err();
    }
    wait_for_log(&server, "does not belong to the key that signed the handshake");
}

#[test]
fn logs_and_counts_refused_handshakes() {
    let pki = pki();
    pki.issue("expired", |params| params.not_after = date_time_ymd(2001, 1, 1));
    let no_ca = pki.issue("no-ca", |params| params.is_ca = IsCa::ExplicitNoCa);
    pki.store(
        "forged",
        &CertifiedIssuer::signed_by(
            params("forged"),
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
            &no_ca,
        )
        .unwrap(),
    );
    pki.write("ca.crt", fs::read_to_string(pki.path("ca.crt")).unwrap() + &no_ca.pem());
    let server = start(&pki, SERVER);
    drop(TcpStream::connect(tls_address(&server)).unwrap());
    for name in ["expired", "expired", "expired", "forged"] {
        put_as(&pki, &server, name).unwrap_err();
    }
    wait_for_log(&server, "which is not a CA");
    let output = server.output();
    let line = output.lines().find(|line| line.contains("certificate has expired")).unwrap();
    assert!(line.contains("127.0.0.1:"), "{line}");
    let metrics = server.client().get("/metrics").unwrap().text();
    for (reason, count) in [("expired", 3), ("invalid_certificate", 1), ("protocol", 0)] {
        let series = format!("revgate_tls_handshake_failures_total{{port=\"client\",reason=\"{reason}\"}} {count}\n");
        assert!(metrics.contains(&series), "{series}");
    }
}

#[test]
fn a_revocation_ends_open_connections_and_sessions() {
    let pki = pki();
    pki.write("crl", pki.revoking(&[]));
    let server = start(&pki, &format!("{SERVER} --client-crl-file=@crl"));
    let configs = [TLS12.version, TLS13.version].map(|version| client(&pki, "bob", version));
    let mut streams = configs.each_ref().map(|config| connect(&server, config).unwrap());
    for config in &configs {
        assert_eq!(connect(&server, config).unwrap().conn.handshake_kind(), Some(HandshakeKind::Full));
    }
    let mut other = connect(&server, &client(&pki, "ann", TLS13.version)).unwrap();

    // No handshake follows this change, so the server must notice it by itself.
    pki.write("crl", pem("X509 CRL", &pki.revoking(&["eve"])) + &pem("X509 CRL", &pki.revoking(&["bob"])));
    for stream in &mut streams {
        wait_until("the end of the connection", ANSWER_MAX, || request(stream).err());
    }
    for config in &configs {
        connect(&server, config).unwrap_err();
    }
    wait_for_log(&server, "the client's certificate is revoked");
    request(&mut other).unwrap();

    let whole = pki.revoking(&["eve"]);
    for damaged in [&whole[..whole.len() - 1], b""] {
        pki.write("crl", damaged);
        put_as(&pki, &server, "ann").unwrap_err();
    }
    fs::remove_file(pki.path("crl")).unwrap();
    put_as(&pki, &server, "ann").unwrap_err();
    request(&mut other).unwrap();
    pki.write("crl", whole);
    put_as(&pki, &server, "bob").unwrap();
}

#[test]
fn does_not_start_with_an_unusable_file() {
    let pki = pki();
    let flags = pki.arguments(&format!("{URLS} {SERVER} --client-crl-file=@ann.crt"));
    let output = Server::refused_with(&pki.path("data"), &flags.iter().map(String::as_str).collect::<Vec<_>>());
    assert!(output.contains("ann.crt: holds no revocation list"), "{output}");
}

#[test]
fn accepts_only_the_allowed_names() {
    let pki = pki();
    pki.issue("ann", |params| params.subject_alt_names = vec![SanType::DnsName("*.example".try_into().unwrap())]);
    for (flag, names) in [("--client-cert-allowed-cn", "eve,ann"), ("--client-cert-allowed-hostname", "bob,a.example")]
    {
        let server = start(&pki, &format!("{SERVER} {flag}={names}"));
        put_as(&pki, &server, "ann").unwrap();
        put_as(&pki, &server, "bob").unwrap_err();
        wait_for_log(&server, &format!("has no name in {flag}"));
    }
}

#[test]
fn a_name_is_no_login_if_client_cert_auth_is_false() {
    let pki = pki();
    pki.issue("root", |_| {});
    let server = start(&pki, &format!("{SERVER} --bcrypt-cost=4"));
    let mut client = server.client();
    client.enable_auth("secret");
    put_as(&pki, &server, "root").unwrap();
    server.kill();

    let server = start(&pki, &format!("{SERVER} --client-cert-auth=false"));
    put_as(&pki, &server, "root").unwrap_err();
    put_with(&pki, &server, "--cacert=@ca.crt --cert=@ann.crt --key=@ann.key --user=root:secret").unwrap();
    let error = put_with(&pki, &server, "--cacert=@ca.crt --user=root:secret").unwrap_err();
    assert!(error.contains("requires a client certificate"), "{error}");
}

#[test]
fn offers_only_the_allowed_versions_and_suites() {
    let pki = pki();
    let chacha = CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256;
    let list = "--cipher-suites=TLS_RSA_WITH_AES_128_CBC_SHA,TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305";
    for (flags, suite_of_tls12, has_tls13) in [
        (format!("{list} --tls-max-version=TLS1.2"), Some(chacha), false),
        ("--cipher-suites=TLS_AES_128_GCM_SHA256".to_owned(), None, true),
    ] {
        let server = start(&pki, &format!("{SERVER} {flags}"));
        let [old, new] = [TLS12.version, TLS13.version].map(|version| connect(&server, &client(&pki, "ann", version)));
        assert_eq!(
            old.ok().and_then(|stream| stream.conn.negotiated_cipher_suite()).map(|s| s.suite()),
            suite_of_tls12
        );
        assert_eq!(new.is_ok(), has_tls13);
    }
}

#[test]
fn keeps_a_self_signed_certificate_until_it_expires() {
    let pki = pki();
    let (cert, key) = ("data/fixtures/client/cert.pem", "data/fixtures/client/key.pem");
    let serve = || {
        let server = start(&pki, "--auto-tls");
        put_with(&pki, &server, &format!("--cacert=@{cert}")).unwrap();
        fs::read_to_string(pki.path(cert)).unwrap()
    };
    assert_eq!(serve(), serve());
    assert_eq!(fs::metadata(pki.path(key)).unwrap().permissions().mode() & 0o777, 0o600);
    let expired = pki.issue("expired", |params| params.not_after = date_time_ymd(2001, 1, 1));
    pki.write(cert, expired.pem());
    pki.write(key, expired.key().serialize_pem());
    assert_ne!(serve(), expired.pem());

    let server = start(&pki, "--auto-tls --trusted-ca-file=@ca.crt");
    put_with(&pki, &server, &format!("--cacert=@{cert}")).unwrap_err();
    put_with(&pki, &server, &format!("--cacert=@{cert} --cert=@ann.crt --key=@ann.key")).unwrap();
}
