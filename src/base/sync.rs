//! Locks that record whether the current thread holds any of them.
//!
//! They are the locks of `parking_lot`, which a panic unlocks without a trace. The panic hook asks
//! [`is_holding_lock`], because other threads must not continue with state that may be half changed.

use std::{
    cell::Cell,
    ops::{Deref, DerefMut},
    time::{Duration, Instant},
};

use parking_lot::WaitTimeoutResult;

thread_local! {
    static HELD_LOCKS: Cell<usize> = const { Cell::new(0) };
}

/// Returns true if the current thread holds a lock of this module.
pub(crate) fn is_holding_lock() -> bool {
    HELD_LOCKS.get() > 0
}

/// One entry in the count of the current thread.
#[derive(Debug)]
struct Held;

impl Drop for Held {
    #[inline]
    fn drop(&mut self) {
        HELD_LOCKS.set(HELD_LOCKS.get() - 1);
    }
}

/// A held lock. Like the guard that it wraps, it cannot leave its thread.
#[derive(Debug)]
#[must_use = "the lock is released at once"]
pub(crate) struct Guard<G> {
    guard: G,
    _held: Held,
}

pub(crate) type MutexGuard<'a, T> = Guard<parking_lot::MutexGuard<'a, T>>;
pub(crate) type RwLockReadGuard<'a, T> = Guard<parking_lot::RwLockReadGuard<'a, T>>;
pub(crate) type RwLockWriteGuard<'a, T> = Guard<parking_lot::RwLockWriteGuard<'a, T>>;

impl<G> Guard<G> {
    #[inline]
    fn new(guard: G) -> Guard<G> {
        HELD_LOCKS.set(HELD_LOCKS.get() + 1);
        Guard { guard, _held: Held }
    }
}

impl<G: Deref> Deref for Guard<G> {
    type Target = G::Target;

    fn deref(&self) -> &G::Target {
        &self.guard
    }
}

impl<G: DerefMut> DerefMut for Guard<G> {
    fn deref_mut(&mut self) -> &mut G::Target {
        &mut self.guard
    }
}

impl<T> RwLockReadGuard<'_, T> {
    pub(crate) fn unlock_fair(this: Self) {
        parking_lot::RwLockReadGuard::unlock_fair(this.guard);
    }
}

impl<T> RwLockWriteGuard<'_, T> {
    pub(crate) fn unlock_fair(this: Self) {
        parking_lot::RwLockWriteGuard::unlock_fair(this.guard);
    }
}

#[derive(Debug, Default)]
pub(crate) struct Mutex<T>(parking_lot::Mutex<T>);

impl<T> Mutex<T> {
    pub(crate) const fn new(value: T) -> Mutex<T> {
        Mutex(parking_lot::Mutex::new(value))
    }

    #[inline]
    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        Guard::new(self.0.lock())
    }

    pub(crate) fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        self.0.try_lock().map(Guard::new)
    }

    pub(crate) fn get_mut(&mut self) -> &mut T {
        self.0.get_mut()
    }
}

impl<T> From<T> for Mutex<T> {
    fn from(value: T) -> Mutex<T> {
        Mutex::new(value)
    }
}

#[derive(Debug, Default)]
pub(crate) struct RwLock<T>(parking_lot::RwLock<T>);

impl<T> RwLock<T> {
    pub(crate) const fn new(value: T) -> RwLock<T> {
        RwLock(parking_lot::RwLock::new(value))
    }

    #[inline]
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, T> {
        Guard::new(self.0.read())
    }

    #[inline]
    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, T> {
        Guard::new(self.0.write())
    }
}

#[derive(Debug, Default)]
pub(crate) struct Condvar(parking_lot::Condvar);

impl Condvar {
    pub(crate) const fn new() -> Condvar {
        Condvar(parking_lot::Condvar::new())
    }

    pub(crate) fn notify_one(&self) {
        self.0.notify_one();
    }

    pub(crate) fn notify_all(&self) {
        self.0.notify_all();
    }

    pub(crate) fn wait<T>(&self, held: &mut MutexGuard<'_, T>) {
        self.0.wait(&mut held.guard);
    }

    pub(crate) fn wait_for<T>(&self, held: &mut MutexGuard<'_, T>, timeout: Duration) -> WaitTimeoutResult {
        self.0.wait_for(&mut held.guard, timeout)
    }

    pub(crate) fn wait_until<T>(&self, held: &mut MutexGuard<'_, T>, deadline: Instant) -> WaitTimeoutResult {
        self.0.wait_until(&mut held.guard, deadline)
    }

    pub(crate) fn wait_while<T>(&self, held: &mut MutexGuard<'_, T>, condition: impl FnMut(&mut T) -> bool) {
        self.0.wait_while(&mut held.guard, condition);
    }

    pub(crate) fn wait_while_for<T>(
        &self,
        held: &mut MutexGuard<'_, T>,
        condition: impl FnMut(&mut T) -> bool,
        timeout: Duration,
    ) -> WaitTimeoutResult {
        self.0.wait_while_for(&mut held.guard, condition, timeout)
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn a_thread_holds_a_lock_until_its_last_guard_is_gone() {
        let (mutex, rw_lock) = (Mutex::new(()), RwLock::new(()));
        assert!(!is_holding_lock());
        let (first, second) = (mutex.lock(), rw_lock.write());
        assert!(mutex.try_lock().is_none());
        assert_eq!(thread::spawn(is_holding_lock).join().ok(), Some(false));
        drop(first);
        assert!(is_holding_lock());
        RwLockWriteGuard::unlock_fair(second);
        assert!(!is_holding_lock());
    }
}
