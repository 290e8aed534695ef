//! The version of the program, and the id of its build. etcd's clients see another version.

/// The version in `Cargo.toml`.
pub(crate) const NUMBER: &str = env!("CARGO_PKG_VERSION");
/// The id that `build.rs` has chosen, usually a commit.
pub(crate) const BUILD: &str = env!("BUILD_ID");
/// Both as one semantic version, for the report of a member.
pub(crate) const WITH_BUILD: &str = concat!(env!("CARGO_PKG_VERSION"), "+", env!("BUILD_ID"));
/// Both for `--version`, where scripts read the number as a word of its own.
pub(crate) const TEXT: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("BUILD_ID"), ")");
