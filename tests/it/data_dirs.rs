//! The place of the log, restarts with outdated flags, and etcd's directories.
