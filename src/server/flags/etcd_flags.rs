//! The flags of etcd 3.4 to 3.7, and what revgate does with each: it works, it is harmless, or it is refused.
//!
//! One table drives the parser and `docs/settings.md`. A flag that affects access, membership, durability or the
//! place of data is never harmless. An empty or default value is never refused.

mod table;
#[cfg(test)]
mod tests;

use self::table::{ALWAYS_CHECKPOINTED, ALWAYS_COMPARED, FEATURE_GATES, FLAGS};
use crate::base::input::parse_bool;

/// Prefix that many flags had before etcd 3.6.
pub(super) const EXPERIMENTAL: &str = "experimental-";

/// Treatment of a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    /// `serve` has the flag.
    Works,
    /// The flag turns on what always happens. Turning it off has no effect, for this reason.
    AlwaysOn(&'static str),
    /// The flag has no effect, for this reason.
    Harmless(&'static str),
    /// The flag lists feature gates. Each of them is harmless, for a reason of its own.
    FeatureGates,
    /// The start is refused with this advice, unless the value is `off` or false.
    Refused(&'static str),
    /// The first start is refused with this advice. A member with data ignores the flag, as in etcd.
    RefusedAtFirstStart(&'static str),
}

/// Effect of a value on the start of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The member starts, and logs these reasons why the value has no effect.
    Ignore(Vec<String>),
    /// The member does not start.
    Refuse(String),
    /// The member starts only if it has data.
    RefuseFirstStart(String),
}

/// Returns the class of a flag, or `None` if etcd has no such flag.
pub(super) fn class_of(name: &str) -> Option<Class> {
    let exactly = |name: &str| {
        FLAGS.iter().find(|(_, names)| names.split_whitespace().any(|own| own == name)).map(|(class, _)| *class)
    };
    exactly(name).or_else(|| exactly(name.strip_prefix(EXPERIMENTAL)?).filter(|class| *class != Class::Works))
}

impl Class {
    /// Returns the effect of a value that is not empty, for a flag that `serve` does not have.
    pub(crate) fn verdict(self, value: &str) -> Verdict {
        match self {
            Class::Works => Verdict::Refuse("the setting is not allowed in this place".into()),
            Class::AlwaysOn(_) if parse_bool(value) == Ok(true) => Verdict::Ignore(Vec::new()),
            Class::Harmless(reason) | Class::AlwaysOn(reason) => Verdict::Ignore(vec![reason.into()]),
            Class::FeatureGates => {
                let gates = value.split(',').map(str::trim).filter(|gate| !gate.is_empty());
                gates
                    .filter_map(|gate| gate_reason(gate).transpose())
                    .collect::<Result<_, _>>()
                    .map_or_else(Verdict::Refuse, Verdict::Ignore)
            }
            Class::Refused(_) if parse_bool(value) == Ok(false) => Verdict::Ignore(Vec::new()),
            Class::Refused(advice) => Verdict::Refuse(advice.into()),
            Class::RefusedAtFirstStart(advice) => Verdict::RefuseFirstStart(advice.into()),
        }
    }
}

/// Returns the reason why `NAME=BOOL` has no effect, or `None` if it asks for what always happens. Refuses an unknown
/// gate, because it may not be harmless.
fn gate_reason(gate: &str) -> Result<Option<String>, String> {
    let pair = gate.split_once('=').and_then(|(name, value)| Some((name.trim(), parse_bool(value).ok()?)));
    let (name, is_on) = pair.ok_or_else(|| format!("{gate}: expected NAME=true or NAME=false"))?;
    let known = FEATURE_GATES.iter().find(|(names, _)| names.split(' ').any(|own| own == name));
    let (_, reason) = known.ok_or_else(|| format!("{name} is no feature gate of etcd 3.7: correct or remove it"))?;
    Ok((!is_on || ![ALWAYS_COMPARED, ALWAYS_CHECKPOINTED].contains(reason)).then(|| format!("{name}: {reason}")))
}
