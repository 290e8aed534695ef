//! Finds a name in `except` that lacks the slash of its folder, and would thus protect nothing.

use bytes::Bytes;

use crate::base::{
    error::{ApiError, shown_name},
    proto::revgatepb::CopyRequest,
};

/// The folders that have the name of an excepted key.
pub(super) struct Namesakes {
    /// In descending order, each with true if the excepted key exists.
    folders: Vec<(Bytes, bool)>,
}

impl Namesakes {
    pub(super) fn of(copy: &CopyRequest) -> Namesakes {
        let keys = copy.except.iter().filter(|name| !name.ends_with(b"/"));
        let mut folders = Vec::from_iter(keys.map(|key| (folder_of(key), false)));
        folders.sort_unstable_by(|a, b| b.cmp(a));
        Namesakes { folders }
    }

    /// Records that an excepted key exists in the source or in the destination.
    pub(super) fn found(&mut self, key: &[u8]) {
        let folder = folder_of(key);
        if let Ok(index) = self.folders.binary_search_by(|(other, _)| folder.cmp(other)) {
            self.folders[index].1 = true;
        }
    }

    /// Fails if a name that is not excepted lies in the folder of a missing key. Names must arrive in ascending order.
    pub(super) fn check(&mut self, name: &[u8]) -> Result<(), ApiError> {
        while let Some((folder, has_key)) = self.folders.pop_if(|(folder, _)| folder[..] <= *name) {
            if !has_key && name.starts_with(&folder) {
                let folder = shown_name(&folder);
                return Err(ApiError::Malformed(format!(
                    "'except' names the folder '{folder}' without its slash. Add the slash. Nothing was written."
                )));
            }
        }
        Ok(())
    }
}

fn folder_of(key: &[u8]) -> Bytes {
    [key, b"/"].concat().into()
}
