//! Tests of TLS: handshakes, client certificates, and certificate rotation.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::Path,
    sync::Arc,
    time::Duration,
};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::{
    TlsConnector,
    rustls::{
        ClientConfig, RootCertStore,
        crypto::aws_lc_rs,
        pki_types::{CertificateDer, PrivateKeyDer, ServerName},
        version::{TLS12, TLS13},
    },
};

use super::harness::{Member, MemberOptions, load_tls};
use crate::{
    base::config::{TlsFiles, TlsVersion},
    net::tls_acceptor::{HANDSHAKE_MAX, Tls, common_name},
};

const ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 1);

/// A certificate authority for tests.
pub(super) struct Authority(CertifiedIssuer<'static, KeyPair>);

/// A certificate and its key.
pub(super) struct Identity {
    certificate: rcgen::Certificate,
    key: KeyPair,
}

impl Authority {
    pub(super) fn new(name: &str) -> Authority {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        Authority(
            CertifiedIssuer::self_signed(params, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
                .unwrap(),
        )
    }

    pub(super) fn sign(&self, common_name: &str) -> Identity {
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.distinguished_name = rcgen::DistinguishedName::new();
        if !common_name.is_empty() {
            params.distinguished_name.push(DnType::CommonName, common_name);
        }
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        Identity { certificate: params.signed_by(&key, &self.0).unwrap(), key }
    }
}

impl Authority {
    /// Writes the authority's own certificate to a file.
    pub(super) fn write(&self, path: &Path) {
        fs::write(path, self.0.pem()).unwrap();
    }
}

impl Identity {
    pub(super) fn write(&self, files: &TlsFiles) {
        fs::write(&files.cert, self.certificate.pem()).unwrap();
        fs::write(&files.key, self.key.serialize_pem()).unwrap();
    }

    fn der(&self) -> CertificateDer<'static> {
        self.certificate.der().clone()
    }
}

pub(super) fn files(dir: &Path) -> TlsFiles {
    TlsFiles { cert: dir.join("cert.pem"), key: dir.join("key.pem"), trusted_ca: None, min_version: TlsVersion::Tls12 }
}

/// Returns a client that trusts an authority and has an optional certificate of its own.
fn connector(authority: &Authority, identity: Option<&Identity>, alpn: &str) -> TlsConnector {
    connector_of(authority, identity, alpn, &[&TLS13, &TLS12])
}

fn connector_of(
    authority: &Authority,
    identity: Option<&Identity>,
    alpn: &str,
    versions: &[&'static tokio_rustls::rustls::SupportedProtocolVersion],
) -> TlsConnector {
    let mut roots = RootCertStore::empty();
    roots.add(authority.0.der().clone()).unwrap();
    let builder = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_protocol_versions(versions)
        .unwrap()
        .with_root_certificates(roots);
    let mut config = match identity {
        None => builder.with_no_client_auth(),
        Some(identity) => {
            let key = PrivateKeyDer::try_from(identity.key.serialize_der()).unwrap();
            builder.with_client_auth_cert(vec![identity.der()], key).unwrap()
        }
    };
    config.alpn_protocols = vec![alpn.as_bytes().to_vec()];
    TlsConnector::from(Arc::new(config))
}

/// Performs a handshake. Returns the server's certificate that the client received, and the client's name that the
/// server read.
async fn shake(tls: &Arc<Tls>, connector: TlsConnector) -> Result<(CertificateDer<'static>, Option<String>), String> {
    let (client, server) = tokio::io::duplex(64 * 1024);
    let localhost = ServerName::try_from("localhost").unwrap();
    let (client, server) = tokio::join!(
        async {
            let mut stream = connector.connect(localhost, client).await.map_err(|error| error.to_string())?;
            let certificate = stream.get_ref().1.peer_certificates().unwrap()[0].clone();
            // In TLS 1.3, the client learns that the server refused the handshake only when it reads.
            let mut byte = [0];
            stream.read_exact(&mut byte).await.map_err(|error| error.to_string())?;
            Ok::<_, String>(certificate)
        },
        async {
            let (mut stream, name) = tls.handshake(server, ADDRESS).await.map_err(|error| error.to_string())?;
            stream.write_all(b"x").await.map_err(|error| error.to_string())?;
            stream.flush().await.map_err(|error| error.to_string())?;
            Ok::<_, String>(name)
        }
    );
    let name = server?;
    Ok((client?, name))
}

#[tokio::test]
async fn requires_client_certificates_and_reads_their_names() {
    crate::base::clock::watchdog::arm();
    let dir = tempfile::tempdir().unwrap();
    let (authority, other) = (Authority::new("ours"), Authority::new("other"));
    let files = TlsFiles { trusted_ca: Some(dir.path().join("ca.pem")), ..files(dir.path()) };
    authority.sign("server").write(&files);
    fs::write(dir.path().join("ca.pem"), authority.0.pem()).unwrap();
    let tls = Arc::new(load_tls(files).unwrap());

    let alice = authority.sign("alice");
    let (_, name) = shake(&tls, connector(&authority, Some(&alice), "h2")).await.unwrap();
    assert_eq!(name.as_deref(), Some("alice"));
    let nameless = authority.sign("");
    assert_eq!(shake(&tls, connector(&authority, Some(&nameless), "h2")).await.unwrap().1, None);
    let refused = shake(&tls, connector(&authority, None, "h2")).await.unwrap_err();
    assert!(refused.contains("peer sent no certificates"), "{refused}");
    let mallory = other.sign("alice");
    let refused = shake(&tls, connector(&authority, Some(&mallory), "h2")).await.unwrap_err();
    assert!(refused.contains("invalid peer certificate"), "{refused}");
}

#[test]
fn uses_the_last_common_name() {
    let authority = Authority::new("ours");
    assert_eq!(common_name(&authority.sign("bob").der()).as_deref(), Some("bob"));
    assert_eq!(common_name(&authority.sign("").der()), None);
    assert_eq!(common_name(&CertificateDer::from(b"no certificate".to_vec())), None);
}

#[tokio::test]
async fn enforces_the_lowest_tls_version() {
    crate::base::clock::watchdog::arm();
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new("ours");
    let files = files(dir.path());
    authority.sign("server").write(&files);
    for (min_version, speaks_12) in [(TlsVersion::Tls12, true), (TlsVersion::Tls13, false)] {
        let tls = Arc::new(load_tls(TlsFiles { min_version, ..files.clone() }).unwrap());
        let old = connector_of(&authority, None, "h2", &[&TLS12]);
        assert_eq!(shake(&tls, old).await.is_ok(), speaks_12);
        shake(&tls, connector_of(&authority, None, "h2", &[&TLS13])).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn limits_the_time_for_a_handshake() {
    crate::base::clock::watchdog::arm();
    let dir = tempfile::tempdir().unwrap();
    let files = files(dir.path());
    Authority::new("ours").sign("server").write(&files);
    let tls = Arc::new(load_tls(files).unwrap());
    let (mut client, server) = tokio::io::duplex(1024);
    // The beginning of a record whose rest never arrives.
    client.write_all(&[22, 3, 1, 1, 0, 1]).await.unwrap();
    let began = tokio::time::Instant::now();
    let error = tls.handshake(server, ADDRESS).await.unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::TimedOut);
    assert!(began.elapsed() >= HANDSHAKE_MAX && began.elapsed() < HANDSHAKE_MAX + Duration::from_secs(1));
}

#[tokio::test]
async fn reloads_changed_certificates_if_they_are_valid() {
    crate::base::clock::watchdog::arm();
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new("ours");
    let files = files(dir.path());
    let (first, second) = (authority.sign("first"), authority.sign("second"));
    first.write(&files);
    let tls = Arc::new(load_tls(files.clone()).unwrap());
    let shown = async || shake(&tls, connector(&authority, None, "h2")).await.unwrap().0;
    assert_eq!(shown().await, first.der());

    // In the middle of a rotation, the key does not match the certificate.
    fs::write(&files.cert, second.certificate.pem()).unwrap();
    tls.reload_if_changed();
    assert_eq!(shown().await, first.der());
    fs::write(&files.key, second.key.serialize_pem()).unwrap();
    tls.reload_if_changed();
    assert_eq!(shown().await, second.der());
    fs::remove_file(&files.key).unwrap();
    tls.reload_if_changed();
    assert_eq!(shown().await, second.der());
}

#[test]
fn names_the_problem_of_invalid_files() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new("ours");
    let files = files(dir.path());
    let error = || load_tls(files.clone()).unwrap_err().to_string();
    assert!(error().contains("cert.pem: No such file"), "{}", error());
    fs::write(&files.cert, "nothing of use").unwrap();
    assert!(error().contains("cert.pem: holds no certificate"), "{}", error());
    fs::write(&files.cert, "-----BEGIN CERTIFICATE-----\n!!\n-----END CERTIFICATE-----\n").unwrap();
    assert!(error().contains("cert.pem: bad PEM"), "{}", error());
    let identity = authority.sign("server");
    identity.write(&files);
    load_tls(files.clone()).unwrap();
    fs::write(&files.key, identity.certificate.pem()).unwrap();
    assert!(error().contains("key.pem: holds no private key"), "{}", error());
    fs::write(&files.key, authority.sign("other").key.serialize_pem()).unwrap();
    assert!(error().contains("key.pem does not match certificate "), "{}", error());
    fs::write(&files.cert, "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n").unwrap();
    assert!(error().contains("cert.pem: the first certificate cannot be read"), "{}", error());
    identity.write(&files);
    let with_ca = TlsFiles { trusted_ca: Some(dir.path().join("ca.pem")), ..files.clone() };
    let error = load_tls(with_ca).unwrap_err().to_string();
    assert!(error.contains("ca.pem: No such file"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn serves_the_api_over_tls() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new("ours");
    let files = files(dir.path());
    authority.sign("server").write(&files);
    let member = Member::with(MemberOptions { tls: Some(load_tls(files).unwrap()), ..Default::default() }).await;

    let stream = tokio::net::TcpStream::connect(member.address).await.unwrap();
    let localhost = ServerName::try_from("localhost").unwrap();
    let mut stream = connector(&authority, None, "http/1.1").connect(localhost.clone(), stream).await.unwrap();
    let body = r#"{"key":"Zm9v","value":"YmFy"}"#;
    let length = body.len();
    let head =
        format!("POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}");
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut answer = String::new();
    tokio::time::timeout(Duration::from_secs(60), stream.read_to_string(&mut answer)).await.unwrap().unwrap();
    assert!(answer.starts_with("HTTP/1.1 200 OK\r\n") && answer.contains(r#""revision":"2""#), "{answer}");

    // HTTP/2 begins with the server's settings: a frame of type 4.
    let stream = tokio::net::TcpStream::connect(member.address).await.unwrap();
    let mut stream = connector(&authority, None, "h2").connect(localhost, stream).await.unwrap();
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
    let mut frame = [0; 9];
    stream.read_exact(&mut frame).await.unwrap();
    assert_eq!(frame[3], 4);
    drop(stream);

    // A client that stalls in its handshake must not delay the shutdown.
    let stalled = tokio::net::TcpStream::connect(member.address).await.unwrap();
    member.stop().await;
    drop(stalled);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_origin_reads_no_keys_with_the_certificate_of_the_browser() {
    let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::new("authority"));
    let files = TlsFiles { trusted_ca: Some(dir.path().join("ca.pem")), ..files(dir.path()) };
    authority.write(&dir.path().join("ca.pem"));
    authority.sign("server").write(&files);
    let member = Member::with(MemberOptions { tls: Some(load_tls(files).unwrap()), ..Default::default() }).await;
    let upgrade =
        "Connection: upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAA\r\n";
    for name in ["alice", ""] {
        for (page, headers, status) in
            [("other", "", 403), ("localhost", "", 403), ("localhost", upgrade, 403), ("own", upgrade, 101)]
        {
            let stream = tokio::net::TcpStream::connect(member.address).await.unwrap();
            let connector = connector(&authority, Some(&authority.sign(name)), "http/1.1");
            let mut stream = connector.connect("localhost".try_into().unwrap(), stream).await.unwrap();
            let request = format!("GET /kv/ HTTP/1.1\r\nHost: own\r\nOrigin: https://{page}\r\n{headers}\r\n");
            stream.write_all(request.as_bytes()).await.unwrap();
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                head.push(stream.read_u8().await.unwrap().into());
            }
            assert_eq!(super::harness::status(&head), status, "{head}");
            assert!(!head.to_lowercase().contains("access-control-allow"), "{head}");
        }
    }
    member.stop().await;
}
