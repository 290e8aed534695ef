//! IDs of leases and members. JSON contains them in decimal. etcdctl, logs and the console show them in hexadecimal.

use std::str::FromStr;

/// Number of digits with which etcdctl and the console show the ID of a lease.
const HEX_DIGITS: usize = 16;

/// An ID in decimal or hexadecimal. A text without letters can have both meanings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Id {
    /// The decimal meaning if the text has one, or else the hexadecimal meaning.
    first: i128,
    /// The hexadecimal meaning of a text that also has a decimal meaning.
    second: Option<i128>,
    has_hex_length: bool,
}

impl FromStr for Id {
    type Err = String;

    fn from_str(text: &str) -> Result<Id, String> {
        let text = text.trim();
        let (sign, digits) = text.strip_prefix('-').map_or((1, text.trim_start_matches('+')), |digits| (-1, digits));
        let prefixed = digits.strip_prefix("0x").or_else(|| digits.strip_prefix("0X"));
        let digits = prefixed.unwrap_or(digits);
        let value = |radix| {
            let is_number = digits.chars().all(|digit| digit.is_digit(radix));
            let value = sign * i128::from(u64::from_str_radix(digits, radix).ok().filter(|_| is_number)?);
            (value >= i128::from(i64::MIN)).then_some(value)
        };
        let has_hex_length = digits.len() == HEX_DIGITS;
        // No program pads a decimal ID with zeros.
        let is_hex = prefixed.is_some() || has_hex_length && digits.starts_with('0');
        match (value(10).filter(|_| !is_hex), value(16)) {
            (Some(first), second) => Ok(Id { first, second, has_hex_length }),
            (None, Some(first)) => Ok(Id { first, second: None, has_hex_length }),
            (None, None) => Err("expected an ID in decimal or hexadecimal, such as 34c8a752ec13f78f".into()),
        }
    }
}

impl Id {
    /// Returns the ID of a lease. Digits without letters are decimal.
    ///
    /// # Errors
    /// Fails if the number is too large for a lease.
    pub(crate) fn lease(self) -> Result<i64, String> {
        i64::try_from(self.first).map_err(|_| "the number is too large for the ID of a lease".into())
    }

    /// Returns the lease that is meant if [`Id::lease`] does not exist: about one hexadecimal ID in 2,000 has no
    /// letters.
    pub(crate) fn other_lease(self) -> Option<i64> {
        i64::try_from(self.second.filter(|_| self.has_hex_length)?).ok()
    }

    /// Returns true if either meaning is the ID of this member.
    pub(crate) fn is_member(self, member: u64) -> bool {
        self.first == i128::from(member) || self.second == Some(i128::from(member))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease(text: &str) -> Result<(i64, Option<i64>), String> {
        let id: Id = text.parse()?;
        Ok((id.lease()?, id.other_lease()))
    }

    #[test]
    fn parses_leases_as_every_program_prints_them() {
        for (text, expected) in [
            ("3803473859904272271", 3_803_473_859_904_272_271),
            ("34c8a752ec13f78f", 3_803_473_859_904_272_271),
            ("34C8A752EC13F78F", 3_803_473_859_904_272_271),
            ("0x34c8a752ec13f78f", 3_803_473_859_904_272_271),
            ("10", 10),
            ("0x10", 16),
            ("0000000000000010", 16),
            ("1f\r", 31),
            ("-5", -5),
            ("-9223372036854775808", i64::MIN),
        ] {
            assert_eq!(lease(text), Ok((expected, None)), "{text}");
        }
        assert_eq!(lease("1000000000000000"), Ok((1_000_000_000_000_000, Some(1 << 60))));
        for text in
            ["", "0x", "xyz", "1.5", "0x+1", "--1", "9223372036854775808", "ffffffffffffffff", "1ffffffffffffffff"]
        {
            assert!(lease(text).is_err(), "{text}");
        }
    }

    #[test]
    fn finds_members_by_either_meaning() {
        let is = |text: &str, member| text.parse::<Id>().is_ok_and(|id| id.is_member(member));
        assert!(is("8e9e05c52164694d", 10_276_657_743_932_975_437));
        assert!(is("10276657743932975437", 10_276_657_743_932_975_437));
        assert!(is("10", 10) && is("10", 16) && !is("10", 11));
    }
}
