//! Tests of PEM files as people save them, and of the errors that say which file is wrong or missing.

use std::{fs, path::Path, process::Command};

use serde_json::json;

use crate::{
    support::{ANSWER_MAX, Server, is_omitted, wait_until},
    tls::{authority, sign, tls_address},
};

/// Runs a command in `dir`, with the file `roots` as the CAs of the system. Returns its output and its errors.
fn run(dir: &Path, roots: &str, line: &str) -> String {
    crate::support::watchdog::arm();
    let mut command = Command::new(env!("CARGO_BIN_EXE_revgate"));
    command.args(line.split_whitespace()).current_dir(dir).env("SSL_CERT_FILE", roots).env_remove("SSL_CERT_DIR");
    let output = command.output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

/// Rewrites a file as UTF-16 with indented lines that end in CRLF.
fn save_as_on_windows(path: &Path) {
    let text = format!("\u{feff}{}", fs::read_to_string(path).unwrap().replace('\n', " \r\n  "));
    fs::write(path, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
}

#[test]
fn tls_errors_name_the_file_and_the_cause() {
    if is_omitted() {
        return;
    }
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let (ours, other) = (authority(), authority());
    for (name, authority) in [("ours", &ours), ("other", &other)] {
        fs::create_dir(dir.join(name)).unwrap();
        sign(authority, name).write(&dir.join(name));
        fs::write(dir.join(name).join("ca.pem"), authority.pem()).unwrap();
    }
    fs::write(dir.join("roots.pem"), ours.pem()).unwrap();
    fs::write(dir.join("ca.der"), ours.der()).unwrap();
    let key = fs::read_to_string(dir.join("ours/key.pem")).unwrap();
    fs::write(dir.join("locked.pem"), key.replace("PRIVATE", "ENCRYPTED PRIVATE")).unwrap();
    let files = ["cert", "key", "ca"].map(|name| dir.join(format!("ours/{name}.pem")));
    files.iter().for_each(|path| save_as_on_windows(path));
    let [cert, key, ca] = files.each_ref().map(|path| path.to_str().unwrap());
    let jwt = format!("--auth-token=jwt,sign-method=ES256,priv-key={key}");
    let urls = "http://127.0.0.1:0,HTTPS://127.0.0.1:0";
    let flags = ["--listen-client-urls", urls, "--cert-file", cert, "--key-file", key, "--trusted-ca-file", ca, &jwt];
    let server = Server::start_with(&dir.join("data"), &flags);
    server.client().call("/v3/kv/put", &json!({"key": "YQ==", "value": "Zm91bmQ="}));
    let (port, plain_port) = (tls_address(&server).port(), server.address().port());
    let url = format!("--endpoint HTTPS://localhost:{port}");
    let (ca, own) = ("--cacert ours/ca.pem", "--cert ours/cert.pem --key ours/key.pem");
    let get = |roots, options: &str| run(dir, roots, &format!("{options} get a"));
    assert_eq!(get("other/ca.pem", &format!("{url} {ca} {own}")), "found");
    assert_eq!(get("roots.pem", &format!("{url} {own}")), "found");

    for (options, expected) in [
        (format!("{url} {ca}"), "the server requires a client certificate: set --cert and --key"),
        (format!("{url} {own}"), "no CA of this system signed the server's certificate: name its CA with --cacert"),
        (format!("{url} {own} --cacert other/ca.pem"), "no CA in other/ca.pem signed the server's certificate"),
        (format!("{url} {own} --cacert none.pem"), "cannot read none.pem: No such file"),
        (format!("{url} {own} --cacert ca.der"), "ca.der: the file is binary (DER or PKCS #12), not PEM"),
        (format!("{url} {ca} --cert ours/cert.pem"), "--cert needs --key"),
        (format!("{url} {ca} --cert ours/key.pem --key ours/cert.pem"), "but a private key: are the files of"),
        (format!("{url} {ca} {own} --key locked.pem"), "locked.pem: the private key is encrypted"),
        (format!("{url} {ca} {own} --key other/key.pem"), "other/key.pem does not match certificate ours/cert.pem"),
        (format!("{url} {ca} --cert other/cert.pem --key other/key.pem"), "refused the client certificate other/cert"),
        (format!("--endpoint https://127.0.0.1:{port} {ca} {own}"), "certificate is for another host name"),
        (format!("--endpoint http://127.0.0.1:{port}"), "this port uses TLS: use https://"),
        (format!("--endpoint https://localhost:{plain_port} {ca}"), "does not use TLS on this port: use http://"),
    ] {
        let error = get("other/ca.pem", &options);
        assert!(error.contains(expected), "{options}: {error}");
    }
    let warning = "the client sent no certificate, but needs one from a CA in ";
    wait_until("the member's warning", ANSWER_MAX, || server.output().contains(warning).then_some(()));
}
