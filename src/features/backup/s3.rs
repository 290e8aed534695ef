//! The client for S3, with the settings that Amazon's tools read: variables, and the files in `~/.aws`.
//!
//! Without credentials, the library would ask the metadata service of the cloud. This module refuses that unless the
//! user has allowed it.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    path::{Path, PathBuf},
    sync::Arc,
};

use object_store::{
    CredentialProvider,
    aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredential, Checksum},
};

use super::{
    clock::BucketClock,
    http::{Connector, Retries},
};
use crate::{
    base::input::{lowercase_scheme, text},
    net::{tls::pem, with_causes},
};

const SETTINGS_FILE_BYTES_MAX: u64 = 4 << 20;

type Variables = BTreeMap<OsString, OsString>;
type Section = BTreeMap<String, String>;

/// Creates a client for a bucket, and one that sends checksums and deletes objects one by one.
pub(super) fn open(
    bucket: &str,
    uses_metadata: bool,
    variables: &Variables,
    (retries, clock): (Retries, &BucketClock),
) -> Result<[AmazonS3; 2], String> {
    // Templates set unused variables to an empty text, and a Secret often ends with a newline.
    let variable = |name: &str| Some(variables.get(&OsString::from(name))?.to_str()?.trim()).filter(|v| !v.is_empty());
    let named_profile = variable("AWS_PROFILE");
    let profile = named_profile.unwrap_or("default");
    let file = |name: &str, default: &str| match variable(name) {
        Some(path) => Some(PathBuf::from(path)),
        None => Some(Path::new(variable("HOME")?).join(default)).filter(|path| path.exists()),
    };
    let (config_file, credentials_file) =
        (file("AWS_CONFIG_FILE", ".aws/config"), file("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials"));
    let config = config_file.as_ref().map(|path| read_profile(path, profile)).transpose()?.unwrap_or_default();
    let setting = |names: &[&str], key: &str| {
        names.iter().find_map(|name| variable(name)).or(config.get(key).map(String::as_str))
    };

    let endpoint = setting(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"], "endpoint_url");
    let endpoint = endpoint.map(checked_endpoint).transpose()?;
    let bundle = setting(&["AWS_CA_BUNDLE"], "ca_bundle").map(|path| pem::authorities(Path::new(path))).transpose();
    let authorities = bundle.map_err(|error| format!("failed to read the CA bundle: {error}"))?.unwrap_or_default();
    let connector = Connector { clock: clock.clone(), retries, authorities };
    let mut builder = AmazonS3Builder::new().with_retry(retries.config()).with_http_connector(connector);
    for name in variables.keys().filter_map(|name| name.to_str()).filter(|name| name.starts_with("AWS_")) {
        if let (Ok(key), Some(value)) = (name.to_ascii_lowercase().parse(), variable(name))
            && !matches!(key, Key::Client(_))
        {
            builder = builder.with_config(key, value);
        }
    }
    if let Some(region) = setting(&["AWS_REGION", "AWS_DEFAULT_REGION"], "region") {
        builder = builder.with_region(region);
    }
    if let Some(endpoint) = endpoint {
        builder = builder.with_allow_http(endpoint.starts_with("http://")).with_config(Key::S3Endpoint, endpoint);
    }

    let has = |key| builder.get_config_value(&key).is_some();
    let has_role = has(Key::WebIdentityTokenFile) && has(Key::RoleArn);
    if !has(Key::AccessKeyId) && !has(Key::SecretAccessKey) && !has_role {
        let files =
            ProfileFiles { paths: credentials_file.into_iter().chain(config_file).collect(), profile: profile.into() };
        if files.read()?.is_some() {
            builder = builder.with_credentials(Arc::new(files));
        } else if !uses_metadata || named_profile.is_some() {
            return Err(format!(
                "found no credentials for S3: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or put them into the \
                 profile {profile} of ~/.aws/credentials. To ask the metadata service of the cloud, give a member \
                 --backup-metadata-service, and other commands --metadata-service"
            ));
        }
    }
    let build =
        |builder: AmazonS3Builder| builder.with_bucket_name(bucket).build().map_err(|error| with_causes(&error));
    Ok([
        build(builder.clone())?,
        build(builder.with_checksum_algorithm(Checksum::SHA256).with_disable_bulk_delete(true))?,
    ])
}

/// The library panics at the first request if the endpoint is no URL.
fn checked_endpoint(text: &str) -> Result<String, String> {
    let text = lowercase_scheme(text);
    let is_valid = text.parse::<hyper::Uri>().is_ok_and(|url| {
        let has_valid_port = url.authority().is_some_and(|all| all.as_str() == all.host() || all.port_u16().is_some());
        matches!(url.scheme_str(), Some("http" | "https")) && url.query().is_none() && has_valid_port
    });
    let is_valid = is_valid && url::Url::parse(&text).is_ok_and(|url| url.username().is_empty());
    is_valid.then_some(text).ok_or_else(|| "AWS_ENDPOINT_URL must be a URL such as https://s3.example.com".into())
}

/// Returns the settings of a profile. They are empty if the file lacks the profile.
///
/// The crates for INI misread these files: `rust-ini` loses the key after an indented comment, and `configparser` cuts a
/// secret at `#`.
fn read_profile(path: &Path, profile: &str) -> Result<Section, String> {
    let text = text::read_file(path, SETTINGS_FILE_BYTES_MAX)
        .map_err(|error| format!("failed to read {}: {error}", path.display()))?;
    let (mut settings, mut is_inside) = (Section::new(), false);
    for line in text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';'])) {
        if let Some((name, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            is_inside = name.trim().strip_prefix("profile ").unwrap_or(name).trim() == profile;
        } else if let Some((key, value)) = line.split_once('=').filter(|_| is_inside) {
            let value = value.split_whitespace().take_while(|word| !word.starts_with(['#', ';']));
            let value = Vec::from_iter(value).join(" ");
            settings.extend((!value.is_empty()).then(|| (key.trim().to_ascii_lowercase(), value)));
        }
    }
    Ok(settings)
}

/// Credentials from files. They are read for each request, so that they can be rotated without a restart.
#[derive(Debug)]
struct ProfileFiles {
    paths: Vec<PathBuf>,
    profile: String,
}

impl ProfileFiles {
    fn read(&self) -> Result<Option<AwsCredential>, String> {
        for path in &self.paths {
            let mut settings = read_profile(path, &self.profile)?;
            let [id, secret, token] =
                ["aws_access_key_id", "aws_secret_access_key", "aws_session_token"].map(|key| settings.remove(key));
            if let Some((key_id, secret_key)) = id.zip(secret) {
                return Ok(Some(AwsCredential { key_id, secret_key, token }));
            }
        }
        Ok(None)
    }
}

#[async_trait::async_trait]
impl CredentialProvider for ProfileFiles {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let missing = || format!("the profile {} no longer has credentials", self.profile);
        let credential = self.read().and_then(|found| found.ok_or_else(missing));
        credential.map(Arc::new).map_err(|reason| object_store::Error::Generic { store: "S3", source: reason.into() })
    }
}
