//! Names and tables of `du`, `top` and `quota`.

use std::{array, ffi::OsStr, ops::Range, os::unix::ffi::OsStrExt as _};

use crate::cli::{keys::shown, output, output::terminal};

/// Length above which a name in a table is cut, in bytes.
const NAME_BYTES_MAX: usize = 120;

/// Returns the folder that an argument names, with or without its last slash. The empty name is the whole store.
pub(super) fn folder_of(argument: Option<&OsStr>) -> Vec<u8> {
    let mut folder = argument.unwrap_or_default().as_bytes().to_vec();
    if folder.last().is_some_and(|last| *last != b'/') {
        folder.push(b'/');
    }
    folder
}

/// Returns a name without characters that reorder a line. Reports often reach a terminal through a pager.
pub(super) fn visible(name: &[u8]) -> String {
    terminal::line(&shown(name))
}

/// Returns a name for a cell of a table. A very long name is cut, because it would widen every row.
pub(super) fn name_cell(name: &[u8]) -> String {
    if name.len() > NAME_BYTES_MAX { terminal::line(&output::key(name)) } else { visible(name) }
}

/// Formats a table with a heading. The columns in `numbers` are right-aligned.
pub(super) fn table<const N: usize>(heading: [&str; N], numbers: Range<usize>, rows: Vec<[String; N]>) -> String {
    let rows = Vec::from_iter([heading.map(str::to_owned)].into_iter().chain(rows.into_iter().map(output::fields)));
    let layout: [_; N] = array::from_fn(|column| (output::width(&rows, column), numbers.contains(&column)));
    rows.iter().map(|row| output::aligned(row, &layout).trim_end().to_owned() + "\n").collect()
}
