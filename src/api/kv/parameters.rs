//! Query parameters.
//!
//! A handler takes the parameters that it supports. All others are errors, so that a typing mistake cannot turn into a
//! different request.

use std::time::Duration;

use bytes::Bytes;

use super::problem::{Failure, bad_request};
use crate::{
    api::request::{
        path::percent_decoded,
        spelling::{means_renewal, most_similar},
    },
    base::input::{parse_bool, parse_duration, parse_ttl},
};

/// Maximum number of different parameters in a query.
const PARAMETERS_MAX: usize = 32;
/// Parameters that may occur more than once.
const REPEATABLE: [&str; 3] = ["prefix", "key", "match"];
/// Maximum number of values of such a parameter.
pub(super) const VALUES_MAX: usize = 64;
/// Maximum length of a claim, in bytes.
const CLAIM_BYTES_MAX: usize = 256;
/// Parameter that Terraform adds to every request. It has no effect.
const IGNORED: &str = "ID";
/// Longest time that a request waits for a change.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(600);

/// Query parameters that the handler has not taken yet.
#[derive(Debug, Default)]
pub(super) struct Parameters {
    pairs: Vec<(String, Bytes)>,
    /// Names that a handler has asked for.
    supported: Vec<&'static str>,
}

impl Parameters {
    /// Decodes a query.
    ///
    /// # Errors
    /// Fails if the percent-encoding is malformed, if a parameter occurs too often, or if there are too many
    /// parameters.
    pub(super) fn parse(query: &str) -> Result<Parameters, Failure> {
        let mut pairs: Vec<(String, Bytes)> = Vec::new();
        let mut names = 0;
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let value = percent_decoded(&value.replace('+', " "))
                .ok_or_else(|| bad_request(format!("The parameter '{name}' has a malformed percent-encoding.")))?;
            match pairs.iter().filter(|(other, _)| other == name).count() {
                0 => names += 1,
                _ if !REPEATABLE.contains(&name) => return Err(repeated(name)),
                VALUES_MAX => {
                    return Err(bad_request(format!("The parameter '{name}' occurs more than {VALUES_MAX} times.")));
                }
                _ => {}
            }
            if names > PARAMETERS_MAX {
                return Err(bad_request(format!("The query has more than {PARAMETERS_MAX} parameters.")));
            }
            pairs.push((name.to_owned(), value.into()));
        }
        pairs.retain(|(name, _)| name != IGNORED);
        Ok(Parameters { pairs, supported: Vec::new() })
    }

    /// Takes a parameter.
    pub(super) fn take(&mut self, name: &'static str) -> Option<Bytes> {
        // Only the error for a remaining parameter needs the names.
        if self.pairs.is_empty() {
            return None;
        }
        self.supported.push(name);
        let position = self.pairs.iter().position(|(other, _)| other == name)?;
        Some(self.pairs.swap_remove(position).1)
    }

    /// Takes all values of a parameter, in any order.
    pub(super) fn take_all(&mut self, name: &'static str) -> Vec<Bytes> {
        let first = self.take(name);
        let others = self.pairs.extract_if(.., |(other, _)| other == name).map(|(_, value)| value);
        first.into_iter().chain(others).collect()
    }

    /// Takes a parameter that contains text.
    pub(super) fn text(&mut self, name: &'static str) -> Result<Option<String>, Failure> {
        let text = self.take(name).map(|value| String::from_utf8(value.into()));
        text.transpose().map_err(|_| bad_request(format!("The parameter '{name}' is not valid UTF-8.")))
    }

    /// Takes a switch. Returns true for `?name`, false for `?name=false`, and `default` if the query does not contain
    /// it.
    pub(super) fn switch(&mut self, name: &'static str, default: bool) -> Result<bool, Failure> {
        let invalid = |_| bad_request(format!("The parameter '{name}' is either on (?{name}) or off (?{name}=false)."));
        match self.text(name)?.as_deref() {
            None => Ok(default),
            Some("") => Ok(true),
            Some(text) => parse_bool(text).map_err(invalid),
        }
    }

    /// Takes a parameter that contains a whole number of at least `min`.
    pub(super) fn number(&mut self, name: &'static str, min: i64) -> Result<Option<i64>, Failure> {
        let Some(text) = self.text(name)? else { return Ok(None) };
        let number = text.trim().parse().ok().filter(|number| *number >= min);
        let expected =
            || bad_request(format!("The parameter '{name}' is {text:?}: expected a whole number of at least {min}."));
        number.map(Some).ok_or_else(expected)
    }

    /// Takes a parameter, and converts it with a parser of [`crate::base::input`].
    pub(super) fn parsed<T>(
        &mut self,
        name: &'static str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<Option<T>, Failure> {
        let Some(text) = self.text(name)? else { return Ok(None) };
        parse(&text).map(Some).map_err(|error| bad_request(format!("The parameter '{name}' is {text:?}: {error}.")))
    }

    /// Takes a TTL, in seconds.
    pub(super) fn ttl(&mut self) -> Result<Option<i64>, Failure> {
        self.parsed("ttl", parse_ttl)
    }

    /// Takes the value with which a client continues its earlier request.
    pub(super) fn claim(&mut self) -> Result<Option<Bytes>, Failure> {
        let claim = self.take("claim");
        // Scripts with an empty variable would all count as one client.
        if claim.as_ref().is_some_and(|claim| claim.trim_ascii().is_empty() || claim.len() > CLAIM_BYTES_MAX) {
            return Err(bad_request(format!(
                "The parameter 'claim' needs a random value of 1 to {CLAIM_BYTES_MAX} bytes, such as a UUID."
            )));
        }
        Ok(claim)
    }

    /// Takes the time that the client waits for a change.
    pub(super) fn wait(&mut self) -> Result<Option<Duration>, Failure> {
        let wait = self.parsed("wait", parse_duration)?;
        if wait > Some(WAIT_MAX) { Err(bad_request("The longest 'wait' is 10m.")) } else { Ok(wait) }
    }

    /// Returns true if a switch is on, without taking it.
    pub(super) fn is_on(&self, name: &str) -> bool {
        let is_true = |value: &[u8]| value.is_empty() || parse_bool(&String::from_utf8_lossy(value)) == Ok(true);
        self.pairs.iter().any(|(other, value)| other == name && is_true(value))
    }

    /// Returns true if the query contains a parameter that no handler has taken.
    pub(super) fn contains(&self, name: &str) -> bool {
        self.pairs.iter().any(|(other, _)| other == name)
    }

    /// Fails if the query contains a parameter that the handler does not support.
    pub(super) fn finish(&self) -> Result<(), Failure> {
        let Some((name, _)) = self.pairs.first() else { return Ok(()) };
        if self.supported.contains(&name.as_str()) {
            return Err(repeated(name));
        }
        let closest = most_similar(self.supported.iter().copied(), name);
        let advice = match closest {
            _ if means_renewal(name) => "to renew a key, or the 'key' of a lock, send POST /kv/KEY?renew.".to_owned(),
            _ if name == "match" => "a pattern belongs to the list or the watch of a folder or a prefix.".to_owned(),
            _ if name == "hold" => "to hold a key or a lock, open this URL as a WebSocket.".to_owned(),
            _ if name == "transaction" => {
                "send POST /kv without it, or open /kv?transaction as a WebSocket.".to_owned()
            }
            Some(closest) => format!("did you mean '{closest}'?"),
            None if self.supported.is_empty() => "this request has no parameters.".to_owned(),
            None => format!("this request supports {}.", self.supported.join(", ")),
        };
        Err(bad_request(format!("There is no parameter '{name}' here: {advice}")))
    }
}

fn repeated(name: &str) -> Failure {
    bad_request(format!("The parameter '{name}' occurs twice."))
}
