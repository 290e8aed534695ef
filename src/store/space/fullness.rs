//! The one scale on which a member says how full its disks are.

/// The state of the fuller one of the two disks. Whatever a member does at one step, it also does at all later ones, so
/// compare with `>=`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fullness {
    Ample,
    /// The disk has no space for two further segments of the log, or `--compact-before-full` will soon compact for it.
    /// The log leaves as much as possible to the data file.
    Short,
    /// The file system has refused space for the last entries, but may have space for smaller ones. The member frees all
    /// that it can.
    Refused,
    /// The data file cannot grow, and the changes in progress may fill it. The member warns its leader.
    Filling,
    /// The log or the data file cannot grow, and has no space for new data. The member refuses it.
    Full,
    /// An entry or a snapshot of the leader does not fit.
    Behind,
}
