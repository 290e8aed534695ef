//! Indents closing brackets that stand under their name. YAML forbids that place, but libyaml accepts it.

use crate::cli::yaml::closing_bracket_lines;

/// Maximum number of spaces that a line gains.
const PADDING_MAX: usize = 256;

/// Returns the text with indented brackets, or `None` if no bracket begins a line.
pub(super) fn indent(text: &str) -> Option<String> {
    let indentation = |line: &str| line.len() - line.trim_start_matches([' ', '-']).len();
    let padding = " ".repeat(PADDING_MAX.min(text.lines().map(indentation).max()? + 1));
    let padded = |is_selected: &dyn Fn(usize) -> bool| -> String {
        let is_padded =
            |number, line: &str| line.trim_start_matches(' ').starts_with([']', '}']) && is_selected(number);
        let lines = (1..).zip(text.split_inclusive('\n'));
        lines.flat_map(|(number, line)| [if is_padded(number, line) { &padding } else { "" }, line]).collect()
    };
    // In a block scalar, spaces would become a part of the value. Only the parser knows which brackets close something.
    let closing = closing_bracket_lines(&padded(&|_| true));
    Some(padded(&|number| closing.contains(&number))).filter(|padded| padded.len() > text.len())
}
