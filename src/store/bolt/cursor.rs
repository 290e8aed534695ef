//! A cursor over the keys of one bucket.
//!
//! Each step checks that the keys are in order, so a cycle in a damaged tree causes an error, not an endless loop.
//! After an error, all further calls return the same error.

use super::{
    bucket_root::BucketRoot,
    error::BoltError,
    page::{DEPTH_LEVELS_MAX, LeafElement, Page, Pages},
};

/// A key and its value.
pub(crate) type Pair<'tx> = (&'tx [u8], &'tx [u8]);

/// A cursor over the keys of a bucket, in ascending order. A nested bucket appears as its name with an empty value; see
/// [`Cursor::is_bucket`].
#[derive(Debug)]
pub(crate) struct Cursor<'tx> {
    pages: Pages<'tx>,
    root: BucketRoot<'tx>,
    /// The pages from the root to the current leaf, each with the index of the selected element. Empty if there is no
    /// current element.
    path: Vec<(Page<'tx>, usize)>,
    element: Option<LeafElement<'tx>>,
    /// False until the first move. While it is false, [`Cursor::next`] moves to the first key.
    has_started: bool,
    /// Page number and problem of the first error.
    damage: Option<(u64, String)>,
}

impl<'tx> Cursor<'tx> {
    pub(super) fn new(pages: Pages<'tx>, root: BucketRoot<'tx>) -> Cursor<'tx> {
        Cursor { pages, root, path: Vec::new(), element: None, has_started: false, damage: None }
    }

    /// Moves to the first key.
    pub(crate) fn first(&mut self) -> Result<Option<Pair<'tx>>, BoltError> {
        self.descend(|_| Ok(0))
    }

    /// Moves to the last key.
    pub(crate) fn last(&mut self) -> Result<Option<Pair<'tx>>, BoltError> {
        let pages = self.pages;
        self.descend(|page| {
            let mut index = page.count().saturating_sub(1);
            // Writers never leave an empty leaf below a branch, but such a leaf is harmless.
            while index > 0 && !page.is_leaf && pages.child(page, index)?.count() == 0 {
                index -= 1;
            }
            Ok(index)
        })
    }

    /// Moves to the first key at or after `key`.
    pub(crate) fn seek(&mut self, key: &[u8]) -> Result<Option<Pair<'tx>>, BoltError> {
        self.descend(|page| if page.is_leaf { Ok(page.search(key)?.0) } else { page.child_for(key) })
    }

    /// Moves to the first key of the leaf whose range contains `key`. No keys in the leaf are compared, so a damaged
    /// key cannot hide other keys of that leaf. Empty leaves are skipped.
    pub(crate) fn seek_leaf(&mut self, key: &[u8]) -> Result<Option<Pair<'tx>>, BoltError> {
        self.descend(|page| if page.is_leaf || page.branch_key(0)? == key { Ok(0) } else { page.child_for(key) })
    }

    /// Moves to the next key.
    #[allow(clippy::should_implement_trait, reason = "can fail, and callers also need the cursor")]
    pub(crate) fn next(&mut self) -> Result<Option<Pair<'tx>>, BoltError> {
        if !self.has_started {
            return self.first();
        }
        let previous = self.element;
        self.move_by(|cursor| {
            let Some((_, index)) = cursor.path.last_mut() else { return Ok(None) };
            *index += 1;
            let next = cursor.settle()?;
            match (previous, next, cursor.path.last()) {
                (Some(previous), Some(next), Some((leaf, index))) if next.key() <= previous.key() => {
                    Err(leaf.damaged(format!("the key of element {index} is not above the previous key")))
                }
                _ => Ok(next),
            }
        })
    }

    /// Returns true if the current element is a nested bucket.
    pub(crate) fn is_bucket(&self) -> bool {
        self.element.is_some_and(|element| element.is_bucket())
    }

    /// Returns the number of the page that contains the current key, for use in messages. Returns `None` if there is no
    /// current key.
    pub(crate) fn page(&self) -> Option<u64> {
        self.path.last().map(|(leaf, _)| leaf.id)
    }

    /// Returns the number of the current page, and the current element.
    pub(super) fn element(&self) -> Option<(u64, LeafElement<'tx>)> {
        self.page().zip(self.element)
    }

    /// Descends from the root to a leaf. In each page, `choose` returns the index of the element to follow. If the leaf
    /// has no element at that index, moves to the first element of the next leaf.
    fn descend(
        &mut self,
        choose: impl Fn(&Page<'tx>) -> Result<usize, BoltError>,
    ) -> Result<Option<Pair<'tx>>, BoltError> {
        self.move_by(|cursor| {
            cursor.path.clear();
            let mut page = cursor.root.page(&cursor.pages)?;
            loop {
                let index = choose(&page)?;
                cursor.push(page, index)?;
                if page.is_leaf {
                    return cursor.settle();
                }
                page = cursor.pages.child(&page, index)?;
            }
        })
    }

    /// Returns the element at the end of the path. If the path ends after the last element of a leaf, first moves to
    /// the next leaf.
    fn settle(&mut self) -> Result<Option<LeafElement<'tx>>, BoltError> {
        while let Some(&(page, index)) = self.path.last() {
            if index >= page.count() {
                self.path.pop();
                if let Some((_, index)) = self.path.last_mut() {
                    *index += 1;
                }
            } else if page.is_leaf {
                return page.leaf(index).map(Some);
            } else {
                let child = self.pages.child(&page, index)?;
                self.push(child, 0)?;
            }
        }
        Ok(None)
    }

    fn push(&mut self, page: Page<'tx>, index: usize) -> Result<(), BoltError> {
        if self.path.len() > DEPTH_LEVELS_MAX {
            return Err(self.pages.too_deep(page.id));
        }
        self.path.push((page, index));
        Ok(())
    }

    /// Runs a move, and stores the new element or the damage that was found.
    fn move_by(
        &mut self,
        step: impl FnOnce(&mut Self) -> Result<Option<LeafElement<'tx>>, BoltError>,
    ) -> Result<Option<Pair<'tx>>, BoltError> {
        if let Some((page, problem)) = &self.damage {
            return Err(self.pages.damaged(*page, problem.clone()));
        }
        self.has_started = true;
        let moved = step(self);
        if let Err(BoltError::DamagedPage { page, problem, .. }) = &moved {
            self.damage = Some((*page, problem.clone()));
            self.path.clear();
            self.element = None;
        }
        self.element = moved?;
        Ok(self.element.map(|element| (element.key(), if element.is_bucket() { &[] } else { element.value() })))
    }
}
