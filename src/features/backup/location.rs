//! The URL of a backup, and the client for it.

use std::{fmt, fs::DirBuilder, os::unix::fs::DirBuilderExt as _, path::PathBuf, sync::Arc};

use object_store::{local::LocalFileSystem, path::Path};

use super::{bucket::Bucket, clock::BucketClock, http::Retries, s3};
use crate::{base::input::lowercase_scheme, net::with_causes};

const URL_EXPECTED: &str = "expected s3://BUCKET/FOLDER or file:///DIRECTORY";

/// The place of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Location {
    S3 { bucket: String, folder: Path },
    Directory(PathBuf),
}

impl Location {
    /// Parses a URL. The error does not repeat the URL, which may contain a password.
    pub(crate) fn parse(url: &str) -> Result<Location, String> {
        let url = lowercase_scheme(url.trim());
        let (scheme, rest) = url.split_once("://").ok_or(URL_EXPECTED)?;
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        if !["s3", "file"].contains(&scheme) {
            return Err(format!("{URL_EXPECTED}; for a server other than Amazon's, also set AWS_ENDPOINT_URL"));
        }
        if host.contains(['@', ':']) || rest.contains(['?', '#']) {
            return Err("the URL cannot hold credentials, a port or options: set AWS_ENDPOINT_URL, AWS_REGION, \
                        AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
                .into());
        }
        let folder = Path::from_url_path(path.trim_end_matches('/'))
            .map_err(|_| "the path must not contain an empty name, `.`, `..` or a control character")?;
        let is_name = !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
        match scheme {
            "s3" if is_name => Ok(Location::S3 { bucket: host.into(), folder }),
            "file" if ["", "localhost"].contains(&host) && !path.trim_matches('/').is_empty() => {
                Ok(Location::Directory(format!("/{folder}").into()))
            }
            "file" => Err("expected an absolute path after file://, as in file:///var/backups/revgate".into()),
            _ => Err(URL_EXPECTED.into()),
        }
    }

    /// Creates a client, without any request. It asks a metadata service for credentials only with `uses_metadata`.
    pub(crate) fn open(&self, uses_metadata: bool, retries: Retries) -> Result<Bucket, String> {
        match self {
            Location::S3 { bucket, folder } => {
                let clock = BucketClock::default();
                let [store, fallback] =
                    s3::open(bucket, uses_metadata, &std::env::vars_os().collect(), (retries, &clock))?;
                let bucket = Bucket::new(Arc::new(store), folder.clone(), self.to_string());
                Ok(bucket.with_clock(clock).with_fallback(Arc::new(fallback), retries))
            }
            Location::Directory(_) if uses_metadata => {
                Err("a directory needs no credentials: remove the flag for the metadata service".into())
            }
            Location::Directory(dir) => {
                let folder = Path::from_absolute_path(dir).map_err(|error| with_causes(&error))?;
                let store = LocalFileSystem::new().with_automatic_cleanup(true);
                Ok(Bucket::new(Arc::new(store), folder, self.to_string()).in_directory(dir.clone()))
            }
        }
    }

    /// Creates a missing directory with access for its owner only, because it will hold all keys.
    pub(crate) fn prepare(&self) {
        if let Location::Directory(dir) = self
            && let Err(error) = DirBuilder::new().recursive(true).mode(0o700).create(dir)
        {
            tracing::warn!(dir = %dir.display(), %error, "failed to create the directory of the backup");
        }
    }
}

/// Shows a URL that [`Location::parse`] reads as the same place, because advice repeats it.
impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let url = match self {
            Location::S3 { bucket, folder } => format!("s3://{bucket}/{folder}"),
            Location::Directory(dir) => format!("file://{}", dir.display()),
        };
        let url = url.trim_end_matches('/').replace('%', "%25").replace('?', "%3F").replace('#', "%23");
        // Without the slash, the parser would trim the last name.
        write!(f, "{url}{}", if url.ends_with(char::is_whitespace) { "/" } else { "" })
    }
}
