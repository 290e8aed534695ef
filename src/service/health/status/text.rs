//! Limits the texts in reports.

/// Maximum length of a text in a report, in characters.
const TEXT_CHARS_MAX: usize = 1_000;

/// Returns the start of a text, with its control characters escaped.
pub(super) fn one_line(text: &str) -> String {
    let mut line = String::new();
    for character in text.chars().take(TEXT_CHARS_MAX) {
        if character.is_control() {
            line.extend(character.escape_default());
        } else {
            line.push(character);
        }
    }
    line
}
