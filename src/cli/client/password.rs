//! Reads a password from the terminal without showing it, or from standard input.
//!
//! The crate `rpassword` prompts before it turns the echo off, which shows a password that a script sends at once.

use std::io::{self, BufRead, IsTerminal as _};

use rustix::{
    io::retry_on_intr,
    termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr},
};

use crate::{
    base::input::text::{self, TextError},
    cli::output::write_error,
};

/// Maximum size of the input that contains a password, in bytes.
const INPUT_BYTES_MAX: u64 = 64 << 10;

/// Asks for a password. Returns `None` if standard input is not a terminal.
///
/// # Errors
/// The terminal cannot be read.
pub(in crate::cli) fn read_password(prompt: &str) -> Result<Option<String>, String> {
    let stdin = io::stdin();
    if !stdin.is_terminal() {
        return Ok(None);
    }
    let failed = |error: io::Error| format!("failed to read the password from the terminal: {error}");
    let visible = tcgetattr(&stdin).map_err(|error| failed(error.into()))?;
    let mut hidden = visible.clone();
    hidden.local_modes.remove(LocalModes::ECHO);
    retry_on_intr(|| tcsetattr(&stdin, OptionalActions::Flush, &hidden)).map_err(|error| failed(error.into()))?;
    // A password that follows the prompt at once must be neither shown nor flushed.
    let prompted = write_error(prompt).map_err(TextError::from);
    let password = prompted.and_then(|()| first_line(stdin.lock()));
    // The terminal must show input again, even if the password could not be read.
    retry_on_intr(|| tcsetattr(&stdin, OptionalActions::Flush, &visible)).map_err(|error| failed(error.into()))?;
    write_error("\n").map_err(failed)?;
    password.map(Some).map_err(|error| failed(io::Error::other(error)))
}

/// Reads a password from the first line of standard input, which is a pipe or a file.
///
/// # Errors
/// The line is empty or is not text.
pub(in crate::cli) fn read_piped_password() -> Result<String, String> {
    match first_line(io::stdin().lock()) {
        Ok(password) if password.is_empty() => Err("the password is empty: write it to standard input".into()),
        Ok(password) => Ok(password),
        Err(error) => Err(format!("failed to read the password from standard input: {error}")),
    }
}

/// Returns the first line of a text. Does not wait for the end of UTF-8 input, because the writer may keep it open.
fn first_line(source: impl BufRead) -> Result<String, TextError> {
    let (mut source, mut bytes) = (source.take(INPUT_BYTES_MAX + 1), Vec::new());
    source.read_until(b'\n', &mut bytes)?;
    // In UTF-16, the byte of a newline is only half of a character.
    if matches!(bytes[..], [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) {
        io::copy(&mut source, &mut bytes)?;
    }
    let text = text::read(&bytes[..], INPUT_BYTES_MAX)?;
    Ok(text.lines().next().unwrap_or_default().to_owned())
}

#[cfg(test)]
mod tests {
    use super::first_line;

    #[test]
    fn every_way_of_saving_gives_the_same_password() {
        let utf16 = |bytes: fn(u16) -> [u8; 2]| "\u{feff}Ċ b \r\nc".encode_utf16().flat_map(bytes).collect::<Vec<_>>();
        for saved in ["Ċ b ".into(), "\u{feff}Ċ b \r\nc".into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(first_line(&saved[..]).expect("a password"), "Ċ b ", "{saved:?}");
        }
        for saved in [&b"a\0\n\0"[..], b"caf\xe9\n", &[b'a'; 70_000]] {
            assert!(first_line(saved).is_err());
        }
    }
}
