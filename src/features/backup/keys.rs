//! The keys of age: public ones, for which members encrypt, and private ones, with which a restore decrypts.

use std::{fmt, path::Path, sync::Arc};

use age::{Encryptor, IdentityFile, pq, x25519};
use zeroize::Zeroizing;

use crate::base::{input::text, sort};

const IDENTITY_FILE_BYTES_MAX: u64 = 1 << 20;

/// Public keys. Without any, objects are not encrypted.
#[derive(Clone, Default)]
pub(crate) struct Recipients {
    keys: Vec<Arc<dyn age::Recipient + Send + Sync>>,
    hash: u32,
}

impl Recipients {
    /// Parses public keys. The error repeats no key, because it may be a private one.
    #[expect(deprecated, reason = "the age-keygen of current distributions creates only X25519 keys")]
    pub(crate) fn parse(texts: &[String]) -> Result<Recipients, String> {
        let parse = |text: &String| -> Result<Arc<dyn age::Recipient + Send + Sync>, &str> {
            match (text.parse::<x25519::Recipient>(), text.parse::<pq::Recipient>()) {
                (Ok(key), _) => Ok(Arc::new(key)),
                (_, Ok(key)) => Ok(Arc::new(key)),
                _ if text.starts_with("AGE-SECRET-KEY") => {
                    Err("this is a private key: keep it away from the members. `age-keygen -y` prints its public key")
                }
                _ => Err("expected public keys from age-keygen, which begin with age1"),
            }
        };
        let texts = sort::set(texts);
        let hash = texts.iter().fold(0, |hash, text| crc32c::crc32c_append(hash, text.as_bytes()).max(1));
        let recipients = Recipients { keys: texts.into_iter().map(parse).collect::<Result<_, _>>()?, hash };
        recipients.encryptor()?;
        Ok(recipients)
    }

    /// Returns a number that changes with the keys; 0 if there are none.
    pub(crate) fn hash(&self) -> u32 {
        self.hash
    }

    pub(super) fn encryptor(&self) -> Result<Option<Encryptor>, String> {
        let keys = self.keys.iter().map(|key| &**key as &dyn age::Recipient);
        (self.hash != 0).then(|| Encryptor::with_recipients(keys)).transpose().map_err(|error| error.to_string())
    }
}

impl fmt::Debug for Recipients {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} recipients", self.keys.len())
    }
}

/// Private keys.
#[derive(Default)]
pub(crate) struct Identities(Vec<Box<dyn age::Identity + Send + Sync>>);

impl Identities {
    /// Adds the keys of a file from `age-keygen`.
    pub(crate) fn add_file(&mut self, path: &Path) -> Result<(), String> {
        let failed = |reason: &dyn fmt::Display| format!("failed to read the identity {}: {reason}", path.display());
        let text = Zeroizing::new(text::read_file(path, IDENTITY_FILE_BYTES_MAX).map_err(|error| failed(&error))?);
        let lines = Zeroizing::new(Vec::from_iter(text.lines().map(str::trim)).join("\n"));
        let file = IdentityFile::from_buffer(lines.as_bytes());
        let keys = file.map_err(|error| failed(&error))?.into_identities().map_err(|error| failed(&error))?;
        if keys.is_empty() {
            return Err(failed(&"no line begins with AGE-SECRET-KEY"));
        }
        self.0.extend(keys);
        Ok(())
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = &dyn age::Identity> {
        self.0.iter().map(|key| &**key as &dyn age::Identity)
    }
}
