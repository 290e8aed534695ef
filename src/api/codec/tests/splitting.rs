//! Tests that the splitter finds the same values, however the stream is divided into pieces.

use proptest::prelude::*;

use crate::{api::codec::split::Splitter, base::error::ApiError};

fn split(pieces: &[&[u8]]) -> Result<Vec<String>, ApiError> {
    let mut splitter = Splitter::new(1 << 20);
    let mut values = Vec::new();
    for piece in pieces {
        splitter.push(piece);
        while let Some(value) = splitter.next_value(false)? {
            values.push(String::from_utf8_lossy(value).into_owned());
        }
    }
    while let Some(value) = splitter.next_value(true)? {
        values.push(String::from_utf8_lossy(value).into_owned());
    }
    Ok(values)
}

const STREAM: &str = " {\"a\":\"}\\\"{\"}\n{\"b\":[1,{\"c\":\"\\\\\"}]}[2] 17 \"x y\"null\t{}{} true";
const VALUES: [&str; 9] =
    ["{\"a\":\"}\\\"{\"}", "{\"b\":[1,{\"c\":\"\\\\\"}]}", "[2]", "17", "\"x y\"", "null", "{}", "{}", "true"];

#[test]
fn finds_the_same_values_in_any_pieces() {
    let bytes = STREAM.as_bytes();
    assert_eq!(split(&[bytes]).unwrap(), VALUES);
    for first in 0..=bytes.len() {
        for second in first..=bytes.len() {
            let pieces = [&bytes[..first], &bytes[first..second], &bytes[second..]];
            assert_eq!(split(&pieces).unwrap(), VALUES, "cut at {first} and {second}");
        }
    }
    assert_eq!(split(&bytes.chunks(1).collect::<Vec<_>>()).unwrap(), VALUES);
}

#[test]
fn returns_the_rest_at_the_end_as_a_value() {
    assert_eq!(split(&[b"{} {\"cre"]).unwrap(), ["{}", "{\"cre"]);
    assert_eq!(split(&[b"} ]"]).unwrap(), ["}", "]"]);
    assert_eq!(split(&[b" \n"]).unwrap(), [""; 0]);
}

#[test]
fn refuses_a_large_value_before_it_is_complete() {
    let mut splitter = Splitter::new(4);
    splitter.push(b"{} \"12\" ");
    assert_eq!(splitter.next_value(false), Ok(Some(&b"{}"[..])));
    assert_eq!(splitter.next_value(false), Ok(Some(&b"\"12\""[..])));
    splitter.push(b"[1,2,");
    assert_eq!(splitter.next_value(false), Err(ApiError::MessageTooLarge { received: 5, max: 4 }));
    splitter.push(b"\"]]]]]]\",");
    assert_eq!(splitter.next_value(false), Ok(None));
    splitter.push(b"3] {}");
    assert_eq!(splitter.next_value(false), Ok(Some(&b"{}"[..])), "the value after a large one is read");
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(128) })]

    #[test]
    fn pieces_do_not_change_the_result(bytes in proptest::collection::vec(any::<u8>(), 0..64), cut in 0_usize..64) {
        let cut = cut.min(bytes.len());
        let whole = split(&[&bytes]).unwrap();
        prop_assert_eq!(&split(&[&bytes[..cut], &bytes[cut..]]).unwrap(), &whole);
    }
}
