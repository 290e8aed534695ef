//! Suggestions for misspelled names.

/// Minimum similarity of a suggestion, from 0 to 1.
const SIMILARITY_MIN: f64 = 0.7;
/// Longest text that is compared, in bytes. The cost grows with its length.
const TEXT_BYTES_MAX: usize = 100;

/// Returns the name that is most similar to `text`, or `None` if no name is similar enough.
pub(crate) fn most_similar<'n>(names: impl IntoIterator<Item = &'n str>, text: &str) -> Option<&'n str> {
    if text.len() > TEXT_BYTES_MAX {
        return None;
    }
    let rated = names.into_iter().map(|name| (strsim::normalized_damerau_levenshtein(name, text), name));
    let best = rated.filter(|(similarity, _)| *similarity >= SIMILARITY_MIN).max_by(|a, b| a.0.total_cmp(&b.0));
    best.map(|(_, name)| name)
}

/// Returns true if `text` is one of the words that people guess for the renewal of a lease or a lock.
pub(crate) fn means_renewal(text: &str) -> bool {
    most_similar(["renew", "refresh", "keepalive", "extend"], text).is_some()
}
