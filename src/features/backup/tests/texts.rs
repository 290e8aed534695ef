//! URLs, names of objects, keys, and the settings for S3.

use std::{collections::BTreeMap, ffi::OsString, fs};

use crate::{
    features::backup::{Kind, Location, Recipients, Retries, Timeline, names::Object, s3},
    store::mvcc::Position,
};

#[test]
fn urls_are_normalized_or_refused_with_advice() {
    for (url, shown) in [
        ("s3://backups", "s3://backups"),
        ("file:///a%20b%23%3F%2520%20", "file:///a b%23%3F%2520 /"),
        (" S3://backups/a/b/\n", "s3://backups/a/b"),
        ("file:///var/my%20backups/", "file:///var/my backups"),
        ("file://localhost/var", "file:///var"),
    ] {
        assert_eq!(Location::parse(url).unwrap().to_string(), shown);
    }
    for (url, advice) in [
        ("/var/backups", "file:///DIRECTORY"),
        ("https://s3.example.com/backups", "AWS_ENDPOINT_URL"),
        ("s3://user:secret@backups/prod", "AWS_SECRET_ACCESS_KEY"),
        ("s3://backups/prod?secret", "AWS_REGION"),
        ("s3://backups/a/../b", "`..`"),
        ("s3:///prod", "s3://BUCKET"),
        ("file://backups", "absolute path"),
        ("file:///", "absolute path"),
    ] {
        let error = Location::parse(url).unwrap_err();
        assert!(error.contains(advice) && !error.contains("secret"), "{url}: {error}");
    }
}

#[test]
fn a_directory_refuses_the_flag_for_the_metadata_service() {
    assert!(
        Location::parse("file:///var/backups")
            .unwrap()
            .open(true, Retries::Few)
            .unwrap_err()
            .contains("remove the flag")
    );
}

#[test]
fn names_keep_their_format_and_foreign_files_are_ignored() {
    let name = "00000000000000000012-0000000000000000009-2000-10-7-1000-2500-345-6.zst.age";
    let object = Object {
        kind: Kind::Changes,
        to: Position { index: 12, revision: 9, millis: 2_000 },
        from: Position { index: 10, revision: 7, millis: 1_000 },
        created_millis: 2_500,
        bytes: 345,
        recipients: 6,
        stored_bytes: 99,
    };
    assert_eq!((object.name().as_str(), Object::parse(Kind::Changes, name, 99)), (name, Some(object)));
    assert!(Object { kind: Kind::Snapshot, recipients: 0, ..object }.name().ends_with("-345-0.db.zst"));
    let backwards = name.replace("-10-7-", "-13-7-");
    for other in [".DS_Store", "", &format!("{name}#1"), &format!("{name}.tmp"), &name[1..], &backwards] {
        assert_eq!(Object::parse(Kind::Changes, other, 0), None, "{other}");
    }
    assert_eq!("00000000000000ab-2".parse(), Ok(Timeline { lineage: 0xab, branch: 2 }));
    assert!("ab-2".parse::<Timeline>().is_err());
}

#[test]
fn a_private_key_is_refused_as_a_recipient_and_not_repeated() {
    let error = Recipients::parse(&["AGE-SECRET-KEY-1XYZ".into()]).unwrap_err();
    assert!(error.contains("private key") && !error.contains("XYZ"), "{error}");
    assert!(Recipients::parse(&["ssh-ed25519 AAAA".into()]).unwrap_err().contains("age1"));
}

/// Creates a client, which sends no request.
fn open(variables: &[(&str, &str)]) -> Result<(), String> {
    let variables: BTreeMap<OsString, OsString> =
        variables.iter().map(|(name, value)| (name.into(), value.into())).collect();
    s3::open("bucket", false, &variables, (Retries::Few, &Default::default())).map(drop)
}

#[test]
fn missing_credentials_never_lead_to_a_metadata_service() {
    for variables in [
        &[][..],
        &[("AWS_ACCESS_KEY_ID", ""), ("AWS_SECRET_ACCESS_KEY", " ")],
        &[("AWS_ROLE_ARN", "role")],
        &[("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/credentials")],
    ] {
        assert!(open(variables).unwrap_err().contains("--backup-metadata-service"), "{variables:?}");
    }
    assert!(open(&[("AWS_ACCESS_KEY_ID", "only the id")]).is_err());
}

#[test]
fn credentials_come_from_files_as_editors_save_them() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("credentials");
    let variables = [("AWS_SHARED_CREDENTIALS_FILE", path.to_str().unwrap()), ("AWS_PROFILE", "store")];
    assert!(open(&variables).unwrap_err().contains("failed to read"));
    fs::write(&path, "[default]\naws_access_key_id = a\naws_secret_access_key = b\n").unwrap();
    assert!(open(&variables).unwrap_err().contains("profile store"));
    fs::write(&path, "\u{feff}[ store ] # ours\r\nAWS_ACCESS_KEY_ID=a ; old\r\naws_secret_access_key\t= b\r\n")
        .unwrap();
    assert_eq!(open(&variables), Ok(()));
}

#[test]
fn an_invalid_endpoint_is_refused_before_the_first_request() {
    let with = |url| open(&[("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b"), ("AWS_ENDPOINT_URL", url)]);
    assert_eq!(with("HTTP://127.0.0.1:9000\n"), Ok(()));
    for url in ["127.0.0.1:9000", "http://", "http://a b", "http://host:port", "http://user:secret@host"] {
        assert!(with(url).unwrap_err().starts_with("AWS_ENDPOINT_URL must be"), "{url}");
    }
}
