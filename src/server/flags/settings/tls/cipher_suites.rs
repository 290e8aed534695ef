//! Parser of `--cipher-suites`, which takes the names of Go's TLS library.

/// Supported suites of TLS 1.2, with their IANA numbers.
const SUPPORTED: [(&str, u16); 8] = [
    ("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", 0xc02b),
    ("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", 0xc02c),
    ("TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256", 0xcca9),
    ("TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305", 0xcca9),
    ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", 0xc02f),
    ("TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", 0xc030),
    ("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256", 0xcca8),
    ("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305", 0xcca8),
];
/// Suites of TLS 1.3. As in etcd, all of them are always enabled.
const OF_TLS13: [&str; 3] = ["TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"];
/// Suites that etcd knows and the TLS library lacks, because they are weak or have no forward secrecy.
const UNSUPPORTED: [&str; 16] = [
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_RSA_WITH_RC4_128_SHA",
];

/// Returns the numbers of the listed suites of TLS 1.2. The result is empty if the list leaves only TLS 1.3.
pub(super) fn parse(names: &[String], has_tls13: bool) -> Result<Vec<u16>, String> {
    let example = SUPPORTED[4].0;
    let mut numbers = Vec::new();
    for name in names.iter().map(String::as_str) {
        match SUPPORTED.iter().find(|(known, _)| *known == name) {
            Some((_, number)) => numbers.push(*number),
            None if OF_TLS13.contains(&name) || UNSUPPORTED.contains(&name) => {}
            None => return Err(format!("{name:?} is no cipher suite: use Go's names, such as {example}")),
        }
    }
    if numbers.is_empty() && !(has_tls13 && names.iter().any(|name| OF_TLS13.contains(&name.as_str()))) {
        return Err(format!(
            "none of these is supported: add a suite with ECDHE and GCM or CHACHA20, such as {example}"
        ));
    }
    Ok(numbers)
}
