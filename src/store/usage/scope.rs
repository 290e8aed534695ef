//! Divides keys into folders, and into the resources of Kubernetes.

/// Prefix under which Kubernetes stores its objects.
const REGISTRY: &[u8] = b"/registry/";

/// The keys that are counted together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope<'k> {
    /// All keys with a prefix.
    Prefix(&'k [u8]),
    Key(&'k [u8]),
}

impl<'k> Scope<'k> {
    /// Returns the child that contains `key`, in the folder that the first `folder_bytes` of the key name.
    pub(crate) fn child(folder_bytes: usize, key: &'k [u8]) -> Scope<'k> {
        match memchr::memchr(b'/', &key[folder_bytes..]) {
            Some(slash) => Scope::Prefix(&key[..=folder_bytes + slash]),
            None => Scope::Key(key),
        }
    }

    /// Like [`Scope::child`], but the children of Kubernetes' prefix are its resources. Some of them are one level
    /// deeper: below an API group, which has a dot in its name, or below `services`.
    pub(crate) fn resource(folder_bytes: usize, key: &'k [u8]) -> Scope<'k> {
        let has_resources = |name: &[u8]| name.contains(&b'.') || name == b"services/";
        match Scope::child(folder_bytes, key) {
            Scope::Prefix(child) if &key[..folder_bytes] == REGISTRY && has_resources(&child[folder_bytes..]) => {
                Scope::child(child.len(), key)
            }
            child => child,
        }
    }

    /// Returns the first folder of a key, or its resource.
    pub(crate) fn top_level(key: &'k [u8]) -> Scope<'k> {
        let folder_bytes = if key.starts_with(REGISTRY) { REGISTRY.len() } else { usize::from(key.starts_with(b"/")) };
        Scope::resource(folder_bytes, key)
    }

    pub(crate) fn name(self) -> &'k [u8] {
        let (Scope::Prefix(name) | Scope::Key(name)) = self;
        name
    }

    /// Returns the name under which reports list a top-level scope. A single key counts towards its folder, so that no
    /// report has a row for each key.
    pub(crate) fn group(self) -> &'k [u8] {
        match self {
            Scope::Prefix(name) => name,
            Scope::Key(key) => {
                memchr::memrchr(b'/', key).filter(|slash| *slash > 0).map_or(&[], |slash| &key[..=slash])
            }
        }
    }
}

/// Returns a name as text. Bytes that are not UTF-8 become escapes, so that such names stay distinct.
pub(crate) fn name_text(name: &[u8]) -> String {
    name.utf8_chunks().map(|chunk| chunk.valid().to_owned() + &chunk.invalid().escape_ascii().to_string()).collect()
}
