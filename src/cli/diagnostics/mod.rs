//! Commands that report on members and on their files: `status`, `doctor`, `check` and `inspect`.

pub(super) mod check;
pub(super) mod doctor;
pub(super) mod inspect;
pub(super) mod status;
#[cfg(test)]
mod tests;
