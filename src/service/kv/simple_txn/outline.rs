//! Counts the items of a transaction without keeping any, because a parsed item is far larger than its text.

use std::fmt;

use serde::{
    Deserialize, Deserializer,
    de::{IgnoredAny, SeqAccess, Visitor},
};

/// The sizes of the lists in a transaction. Ignored items take no memory.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Outline {
    #[serde(default, rename = "if")]
    conditions: Vec<IgnoredAny>,
    #[serde(rename = "do")]
    steps: Steps,
}

#[derive(Debug, Default)]
struct Steps {
    count: usize,
    excepted_names: usize,
}

#[derive(Deserialize)]
struct Step {
    #[serde(default)]
    except: Vec<IgnoredAny>,
}

impl Outline {
    /// Returns the numbers of conditions, of steps, and of the names in `except`.
    pub(super) fn counts(&self) -> [usize; 3] {
        [self.conditions.len(), self.steps.count, self.steps.excepted_names]
    }
}

impl<'de> Deserialize<'de> for Steps {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Steps, D::Error> {
        deserializer.deserialize_seq(Steps::default())
    }
}

impl<'de> Visitor<'de> for Steps {
    type Value = Steps;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of steps")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut steps: A) -> Result<Steps, A::Error> {
        while let Some(Step { except }) = steps.next_element()? {
            self.count += 1;
            self.excepted_names += except.len();
        }
        Ok(self)
    }
}
