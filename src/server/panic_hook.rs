//! Decides what a panic ends: one connection, or the process.
//!
//! Only the work for one connection may unwind. Any other panic ends the process before a destructor runs, because the
//! state in memory may be half changed, and must reach neither a client nor a file. The next start recovers the files as
//! after a crash.

use std::{
    panic::{self, PanicHookInfo},
    path::Path,
    process,
    time::Duration,
};

use crate::{api, base::sync, store::limits::LogLimit};

/// The modules that a front end runs for its own client. They change shared state only under a lock.
const FRONT_END_PATHS: [&str; 8] =
    ["api", "service", "net", "store/auth", "base/kubernetes", "base/input", "base/proto", "base/error.rs"];
/// A client can repeat a panic at will, so each place gets one log line in this time.
const LOG_PERIOD: Duration = Duration::from_secs(10);

/// Installs the hook for all threads of the process.
pub(crate) fn install() {
    let print = panic::take_hook();
    let log = LogLimit::new(LOG_PERIOD);
    panic::set_hook(Box::new(move |panic: &PanicHookInfo<'_>| {
        let (file, line) = panic.location().map_or(("", 0), |place| (place.file(), place.line()));
        let (place, reason) = (format!("{file}:{line}"), panic.payload_as_str());
        let is_contained = !sync::is_holding_lock() && !is_in_engine(Path::new(file));
        let Some(panics) = api::front_end_panics().filter(|_| is_contained) else {
            print(panic);
            tracing::error!(place, reason, "fatal: a thread panicked, exiting without writing to the files");
            process::abort();
        };
        panics.inc();
        if let Some(omitted) = log.admit(place.clone()) {
            tracing::error!(
                place,
                reason,
                omitted,
                "a front end panicked, ending its connection: please report this bug"
            );
        }
    }));
}

/// Returns true for a source file of this program that belongs to no front end. A library counts as part of its caller.
fn is_in_engine(file: &Path) -> bool {
    let sources = Path::new(file!()).ancestors().nth(2).unwrap_or(Path::new(""));
    file.strip_prefix(sources).is_ok_and(|path| !FRONT_END_PATHS.iter().any(|front_end| path.starts_with(front_end)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_engine_is_every_module_that_no_front_end_owns() {
        for file in [
            "src/store/mvcc/index/tree.rs",
            "src/store/apply/mod.rs",
            "src/base/memory.rs",
            "src/api_of_tomorrow/mod.rs",
        ] {
            assert!(is_in_engine(Path::new(file)), "{file}");
        }
        let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
        assert!(FRONT_END_PATHS.iter().all(|path| sources.join(path).exists()));
        for file in ["src/api/kv/page.rs", "src/base/error.rs", "/cargo/registry/src/http-1.6.1/src/uri/mod.rs"] {
            assert!(!is_in_engine(Path::new(file)), "{file}");
        }
    }
}
