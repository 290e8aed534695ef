//! Patterns for the names of keys, compiled to one automaton.
//!
//! `*` stands for any bytes without a slash, and `**` for any bytes. `**/` at the start or after a slash also stands
//! for no folder. Each state of the automaton is one bit, so a match reads a name once, never backtracks, and has a
//! cost that is known in advance.

use bytes::Bytes;
use thiserror::Error;

/// Maximum number of patterns of a list or a watch.
const PATTERNS_MAX: usize = 64;
/// Maximum length of these patterns together, in bytes.
const PATTERN_BYTES_MAX: usize = 4_096;
const WORD_BITS: usize = u64::BITS as usize;
/// A pattern has a start state, and at most one further state for each byte.
const WORDS_MAX: usize = (PATTERNS_MAX + PATTERN_BYTES_MAX).div_ceil(WORD_BITS);

/// Patterns that exceed a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error(
    "a list or a watch takes up to {PATTERNS_MAX} patterns of {PATTERN_BYTES_MAX} bytes together, but this one has \
     {count} of {bytes} bytes: use fewer or shorter patterns"
)]
pub(crate) struct PatternLimitError {
    count: usize,
    bytes: usize,
}

/// The automaton of one or more patterns. A byte other than a star leads from one state to the next.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(in crate::store::mvcc) struct Patterns {
    words: Box<[Word]>,
    /// Row of `entered` for each byte. All bytes that occur in no pattern share row 0.
    rows: [u8; 256],
    /// States that a byte can lead to, in rows as long as `words`.
    entered: Box<[u64]>,
}

/// The roles of 64 states.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Word {
    start: u64,
    end: u64,
    /// States with a star, which stay active after any byte except a slash.
    star: u64,
    /// States with two stars, which also stay active after a slash.
    double_star: u64,
    /// States with `**/`. Entering one also enters the next.
    optional: u64,
}

impl Patterns {
    /// Compiles patterns. Returns `None` if there are none.
    pub(in crate::store::mvcc) fn compile(patterns: &[Bytes]) -> Result<Option<Patterns>, PatternLimitError> {
        let (count, bytes) = (patterns.len(), patterns.iter().map(Bytes::len).sum());
        if count > PATTERNS_MAX || bytes > PATTERN_BYTES_MAX {
            return Err(PatternLimitError { count, bytes });
        }
        if patterns.is_empty() {
            return Ok(None);
        }
        let (mut words, mut steps, mut states) = ([Word::default(); WORDS_MAX], Vec::new(), 0);
        for pattern in patterns {
            states = add_states(pattern, states, &mut words, &mut steps);
        }
        let words: Box<[Word]> = words[..states.div_ceil(WORD_BITS)].into();
        let (mut rows, mut last_row) = ([0; 256], 0);
        for (byte, _) in &steps {
            // A star has no row, so the others fit into a byte.
            if rows[usize::from(*byte)] == 0 {
                last_row += 1;
                rows[usize::from(*byte)] = last_row;
            }
        }
        let mut entered = vec![0; (usize::from(last_row) + 1) * words.len()];
        for (byte, state) in steps {
            entered[usize::from(rows[usize::from(byte)]) * words.len() + state / WORD_BITS] |= bit(state);
        }
        Ok(Some(Patterns { words, rows, entered: entered.into() }))
    }

    /// Returns true if the rest of a name from one of `starts` on matches a pattern. `starts` must ascend.
    pub(in crate::store::mvcc) fn match_from(&self, name: &[u8], starts: impl Iterator<Item = usize>) -> bool {
        let (active, mut position) = (&mut [0; WORDS_MAX][..self.words.len()], None);
        for start in starts {
            self.advance(active, &name[position.unwrap_or(start)..start]);
            active.iter_mut().zip(&self.words).for_each(|(active, word)| *active |= word.start);
            position = Some(start);
        }
        self.advance(active, &name[position.unwrap_or(name.len())..]);
        active.iter().zip(&self.words).any(|(active, word)| active & word.end != 0)
    }

    /// Returns the maximum number of steps that a match takes for each byte of a name.
    pub(in crate::store::mvcc) fn steps_per_byte(&self) -> usize {
        self.words.len()
    }

    pub(in crate::store::mvcc) fn memory_bytes(&self) -> usize {
        size_of::<Patterns>() + size_of_val(&*self.words) + size_of_val(&*self.entered)
    }

    fn advance(&self, active: &mut [u64], text: &[u8]) {
        // A long name mostly waits at a star. Bytes that are known to leave the states unchanged need no step.
        let mut idle_bytes = [0; 256 / WORD_BITS];
        for byte in text.iter().copied().map(usize::from) {
            if idle_bytes[byte / WORD_BITS] & bit(byte) != 0 {
                continue;
            }
            let row = &self.entered[usize::from(self.rows[byte]) * active.len()..];
            let (mut carry, mut skip_carry, mut any, mut changed) = (0, 0, 0, 0);
            for ((active, word), reachable) in active.iter_mut().zip(&self.words).zip(row) {
                let entered = (*active << 1 | carry) & reachable;
                let skipped = entered & word.optional;
                let staying = *active & if byte == usize::from(b'/') { word.double_star } else { word.star };
                let next = entered | skipped << 1 | skip_carry | staying;
                (carry, skip_carry) = (*active >> (WORD_BITS - 1), skipped >> (WORD_BITS - 1));
                changed |= *active ^ next;
                any |= next;
                *active = next;
            }
            match (any, changed) {
                (0, _) => return,
                (_, 0) => idle_bytes[byte / WORD_BITS] |= bit(byte),
                _ => idle_bytes.fill(0),
            }
        }
    }
}

/// Adds the states of a pattern, from `first` on, and to `steps` the byte that leads to each. Returns the next free
/// state.
fn add_states(pattern: &[u8], first: usize, words: &mut [Word], steps: &mut Vec<(u8, usize)>) -> usize {
    let (mut state, mut rest) = (first, pattern);
    let (mut begins_segment, mut follows_optional) = (true, false);
    words[first / WORD_BITS].start |= bit(first);
    loop {
        let stars = rest.iter().take_while(|byte| **byte == b'*').count();
        let next = rest.get(stars).copied();
        rest = rest.get(stars + 1..).unwrap_or_default();
        let is_optional = begins_segment && stars > 1 && next == Some(b'/');
        // `**/**/` equals `**/`, so a step skips at most one state.
        if is_optional && follows_optional {
            continue;
        }
        let word = &mut words[state / WORD_BITS];
        let bit_if = |condition: bool| if condition { bit(state) } else { 0 };
        word.star |= bit_if(stars > 0);
        word.double_star |= bit_if(stars > 1);
        word.optional |= bit_if(is_optional);
        let Some(byte) = next else {
            word.end |= bit(state);
            return state + 1;
        };
        state += 1;
        steps.push((byte, state));
        if is_optional && state == first + 1 {
            words[state / WORD_BITS].start |= bit(state);
        }
        (begins_segment, follows_optional) = (byte == b'/', is_optional);
    }
}

/// Returns the bit of a position in its word.
fn bit(position: usize) -> u64 {
    1 << (position % WORD_BITS)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use proptest::{collection::vec, prelude::*};

    use super::*;

    fn compile<T: AsRef<[u8]>>(patterns: &[T]) -> Result<Option<Patterns>, PatternLimitError> {
        Patterns::compile(&Vec::from_iter(patterns.iter().map(|pattern| Bytes::copy_from_slice(pattern.as_ref()))))
    }

    fn matches<T: AsRef<[u8]>>(patterns: &[T], name: &[u8]) -> bool {
        compile(patterns).unwrap().unwrap().match_from(name, [0].into_iter())
    }

    #[test]
    fn one_star_stays_within_a_segment_and_two_match_any_depth() {
        for (pattern, matching, others) in [
            ("*/status", &["web/status", "/status"][..], &["web/1/status", "web/status/1", "web/status2"][..]),
            ("*", &["", "a"], &["a/b"]),
            ("a*a", &["aa", "aba"], &["a"]),
            ("*ab*ab", &["abab"], &["aab"]),
            ("?[a]", &["?[a]"], &["xa"]),
            ("**", &["", "a", "a/b/c"], &[]),
            ("**.yaml", &["a.yaml", "a/b/c.yaml"], &["a.yaml/b"]),
            ("**/*.yaml", &["a.yaml", "a/b.yaml", "a/b/c.yaml"], &["a/b.txt"]),
            ("**/b", &["b", "a/b", "a/a/b"], &["ab", "a/ab"]),
            ("a/**/**/b", &["a/b", "a/x/b", "a/x/y/b"], &["ab", "a/xb"]),
            ("a/**", &["a/", "a/b/c"], &["a", "ab"]),
            ("a**/b", &["a/b", "ax/y/b"], &["ab"]),
            ("***/b", &["b", "x/y/b"], &["xb"]),
        ] {
            matching.iter().for_each(|name| assert!(matches(&[pattern], name.as_bytes()), "{pattern} {name}"));
            others.iter().for_each(|name| assert!(!matches(&[pattern], name.as_bytes()), "{pattern} {name}"));
        }
    }

    #[test]
    fn patterns_up_to_the_limits_work_with_any_bytes() {
        let mut bytes = (0..=u8::MAX).filter(|byte| *byte != b'*').cycle();
        let mut pattern = |_| Vec::from_iter(bytes.by_ref().take(PATTERN_BYTES_MAX / PATTERNS_MAX));
        let mut patterns = Vec::from_iter((0..PATTERNS_MAX).map(&mut pattern));
        assert!(patterns.iter().all(|name| matches(&patterns, name) && !matches(&patterns, &name[1..])));
        patterns[0].push(b'x');
        assert_eq!(compile(&patterns), Err(PatternLimitError { count: PATTERNS_MAX, bytes: PATTERN_BYTES_MAX + 1 }));
        assert!(compile(&["x"; PATTERNS_MAX + 1]).is_err());
    }

    /// Matches by trying every length for each run of stars.
    fn model(pattern: &[u8], name: &[u8], begins_segment: bool) -> bool {
        let stars = pattern.iter().take_while(|byte| **byte == b'*').count();
        match (stars, &pattern[stars..]) {
            (0, []) => name.is_empty(),
            (0, [byte, rest @ ..]) => name.first() == Some(byte) && model(rest, &name[1..], *byte == b'/'),
            (2.., [b'/', rest @ ..]) if begins_segment && model(rest, name, true) => true,
            (_, rest) => (0..=name.len())
                .any(|taken| (stars > 1 || !name[..taken].contains(&b'/')) && model(rest, &name[taken..], false)),
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        /// The first pattern moves the others across the border of two words.
        #[test]
        fn agrees_with_a_backtracking_model(
            padding in 50..66_usize,
            patterns in vec(r"(a|b|/|\*|\*\*/){1,6}", 1..3),
            name in "[ab/]{0,8}",
            starts in 0..512_usize,
        ) {
            let name = name.as_bytes();
            let starts = (0..=name.len()).filter(|start| starts >> start & 1 == 1);
            let fits = |start| patterns.iter().any(|pattern| model(pattern.as_bytes(), &name[start..], true));
            let compiled = compile(&[&["x".repeat(padding)], &patterns[..]].concat()).unwrap().unwrap();
            prop_assert_eq!(compiled.match_from(name, starts.clone()), starts.into_iter().any(fits));
            prop_assert_eq!(compiled.match_from(name, [0].into_iter()), fits(0));
        }
    }
}
