//! Random tokens: sixteen letters, a dot, and the log index at which the token was assigned. They are kept only in this
//! member's memory, and expire when they are not used for some time.

use std::{collections::HashMap, sync::Arc, time::Duration};

use aws_lc_rs::rand::{SecureRandom, SystemRandom};

use crate::base::{clock::Clock, error::ApiError, memory::costs::allocation_bytes, sync::Mutex};

const PREFIX_LETTERS: usize = 16;
const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
/// Random bytes of at least this value are discarded, so that all letters are equally likely.
const UNBIASED_BELOW: u8 = 52 * 4;
const RANDOM_BYTES: usize = 32;
/// Maximum number of tokens. Above it, the least recently used tokens are evicted.
const TOKENS_MAX: usize = 100_000;
/// An eviction removes `1 / EVICTED_SHARE` of the tokens.
const EVICTED_SHARE: usize = 16;
/// Memory of a token without the name of its user, in bytes. The table is between half and completely full.
const TOKEN_BYTES: usize = 216;

/// The tokens of one member.
pub(crate) struct SimpleTokens {
    clock: Arc<dyn Clock>,
    ttl: Duration,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    tokens: HashMap<String, Token>,
    /// Time of the next removal of expired tokens.
    next_sweep: Duration,
    /// Memory of the tokens, in bytes.
    bytes: usize,
    bytes_max: Option<usize>,
}

impl Known {
    fn retain(&mut self, is_kept: impl Fn(&Token) -> bool) {
        self.tokens.retain(|_, token| is_kept(token));
        self.tokens.shrink_to(self.tokens.len() + self.tokens.len() / 4);
        self.bytes = self.tokens.values().map(Token::memory_bytes).sum();
    }

    fn is_full(&self) -> bool {
        self.tokens.len() >= TOKENS_MAX || self.bytes_max.is_some_and(|bytes_max| self.bytes > bytes_max)
    }

    /// Removes the least recently used tokens until there is space for another one.
    fn evict(&mut self) {
        while self.is_full() {
            let mut expiries: Vec<Duration> = self.tokens.values().map(|token| token.expiry).collect();
            let last = *expiries.select_nth_unstable(self.tokens.len() / EVICTED_SHARE).1;
            self.retain(|token| token.expiry > last);
            tracing::warn!(kept = self.tokens.len(), "too many tokens: evicted the least recently used ones");
        }
    }

    /// Removes the expired tokens, at most once in `interval`.
    fn sweep(&mut self, now: Duration, interval: Duration) {
        if self.next_sweep <= now {
            self.retain(|token| token.expiry > now);
            self.next_sweep = now + interval;
        }
    }
}

struct Token {
    user: String,
    /// Expiry on the monotonic clock.
    expiry: Duration,
}

impl Token {
    fn memory_bytes(&self) -> usize {
        TOKEN_BYTES + allocation_bytes(self.user.len())
    }
}

/// Returns sixteen random letters, the first part of a new token.
pub(crate) fn new_token_prefix() -> Result<String, ApiError> {
    let random = SystemRandom::new();
    let mut prefix = String::with_capacity(PREFIX_LETTERS);
    while prefix.len() < PREFIX_LETTERS {
        let mut bytes = [0; RANDOM_BYTES];
        random.fill(&mut bytes).map_err(|_| ApiError::Internal("the system has no random numbers".into()))?;
        let unbiased = bytes.iter().filter(|byte| **byte < UNBIASED_BELOW);
        let letters = unbiased.map(|byte| char::from(LETTERS[usize::from(*byte) % LETTERS.len()]));
        prefix.extend(letters.take(PREFIX_LETTERS - prefix.len()));
    }
    Ok(prefix)
}

/// Returns the log index at which a random token was assigned, or `None` if the text is no such token.
pub(crate) fn token_index(token: &str) -> Option<u64> {
    token.get(PREFIX_LETTERS..)?.strip_prefix('.')?.parse().ok()
}

impl SimpleTokens {
    /// Creates a store without tokens. A token expires `ttl` after its last use.
    pub(crate) fn new(clock: Arc<dyn Clock>, ttl: Duration) -> SimpleTokens {
        SimpleTokens { clock, ttl, known: Mutex::default() }
    }

    pub(super) fn ttl(&self) -> Duration {
        self.ttl
    }

    pub(super) fn assign(&self, token: &str, user: &str) {
        let now = self.clock.monotonic();
        let mut known = self.known.lock();
        known.sweep(now, self.ttl);
        known.evict();
        let assigned = Token { user: user.to_owned(), expiry: now + self.ttl };
        known.bytes += assigned.memory_bytes();
        known.bytes -= known.tokens.insert(token.to_owned(), assigned).map_or(0, |replaced| replaced.memory_bytes());
    }

    /// Limits the memory of the tokens, and returns it. Both are in bytes.
    pub(super) fn limit(&self, bytes_max: usize) -> usize {
        let mut known = self.known.lock();
        known.bytes_max = Some(bytes_max);
        known.sweep(self.clock.monotonic(), self.ttl);
        if known.bytes > bytes_max {
            known.evict();
        }
        known.bytes
    }

    /// Returns the user of a token, and extends the token to its full lifetime.
    pub(super) fn user_of(&self, token: &str) -> Option<String> {
        let now = self.clock.monotonic();
        let known = &mut *self.known.lock();
        let found = known.tokens.get_mut(token)?;
        if found.expiry <= now {
            known.bytes -= found.memory_bytes();
            known.tokens.remove(token);
            return None;
        }
        found.expiry = now + self.ttl;
        Some(found.user.clone())
    }

    pub(super) fn drop_user(&self, user: &str) {
        self.known.lock().retain(|token| token.user != user);
    }

    pub(super) fn drop_all(&self) {
        self.known.lock().retain(|_| false);
    }
}

impl std::fmt::Debug for SimpleTokens {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SimpleTokens").field("ttl", &self.ttl).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::base::clock::ManualClock;

    const TTL: Duration = Duration::from_secs(300);

    fn tokens() -> (Arc<ManualClock>, SimpleTokens) {
        let clock = Arc::new(ManualClock::default());
        (Arc::clone(&clock), SimpleTokens::new(clock, TTL))
    }

    #[test]
    fn a_token_expires_some_time_after_its_last_use() {
        let (clock, tokens) = tokens();
        tokens.assign("t.1", "ann");
        for _ in 0..5 {
            clock.advance(TTL - Duration::from_nanos(1));
            assert_eq!(tokens.user_of("t.1").as_deref(), Some("ann"), "each use begins the time anew");
        }
        clock.advance(TTL);
        assert_eq!(tokens.user_of("t.1"), None);
        assert_eq!(tokens.user_of("t.2"), None);
    }

    #[test]
    fn removes_expired_tokens() {
        let (clock, tokens) = tokens();
        tokens.assign("t.1", "ann");
        clock.advance(TTL);
        tokens.assign("t.2", "ann");
        assert_eq!(tokens.known.lock().tokens.len(), 1);
    }

    #[test]
    fn drops_all_tokens_of_a_user() {
        let (_, tokens) = tokens();
        for (token, user) in [("t.1", "ann"), ("t.2", "bob"), ("t.3", "ann")] {
            tokens.assign(token, user);
        }
        tokens.drop_user("ann");
        assert_eq!((tokens.user_of("t.1"), tokens.user_of("t.3")), (None, None));
        assert_eq!(tokens.user_of("t.2").as_deref(), Some("bob"));
        tokens.drop_all();
        assert_eq!(tokens.user_of("t.2"), None);
    }

    #[test]
    fn evicts_the_least_recently_used_tokens_at_the_limit() {
        let (clock, tokens) = tokens();
        for number in 0..TOKENS_MAX {
            tokens.assign(&format!("t.{number}"), "ann");
            if number % 1000 == 0 {
                clock.advance(Duration::from_millis(1));
            }
        }
        tokens.assign("t.last", "ann");
        assert!(tokens.known.lock().tokens.len() < TOKENS_MAX);
        assert_eq!(tokens.user_of("t.0"), None);
        assert_eq!(tokens.user_of("t.last").as_deref(), Some("ann"));
        assert_eq!(tokens.user_of(&format!("t.{}", TOKENS_MAX - 1)).as_deref(), Some("ann"));
    }

    #[test]
    fn a_memory_limit_evicts_the_oldest_tokens_and_expired_ones_free_their_memory() {
        let (clock, tokens) = tokens();
        for number in 0..1_000 {
            tokens.assign(&format!("t.{number}"), "ann");
            clock.advance(Duration::from_millis(1));
        }
        let bytes = tokens.limit(usize::MAX);
        assert_eq!(tokens.limit(bytes), bytes);
        assert!((bytes / 3..=bytes / 2).contains(&tokens.limit(bytes / 2)));
        assert_eq!((tokens.user_of("t.0"), tokens.user_of("t.999").as_deref()), (None, Some("ann")));
        clock.advance(TTL);
        assert_eq!(tokens.limit(bytes), 0);
    }

    #[test]
    fn a_prefix_consists_of_sixteen_random_letters() {
        let prefixes: std::collections::HashSet<String> = (0..100).map(|_| new_token_prefix().unwrap()).collect();
        assert_eq!(prefixes.len(), 100);
        assert!(prefixes.iter().all(|p| p.len() == 16 && p.bytes().all(|letter| letter.is_ascii_alphabetic())));
    }
}
