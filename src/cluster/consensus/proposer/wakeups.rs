//! Sends the outcomes of a log entry to the threads that serve requests, with one wake-up per thread.
//!
//! A woken worker often preempts the Raft thread, handles one outcome and sleeps again. With one wake-up per request, a
//! put over HTTP took 6 to 8 % more CPU time.

use tokio::{runtime::Handle, sync::oneshot};

/// The sending half of a channel for one value, and the runtime of its receiver.
#[derive(Debug)]
pub(in crate::cluster::consensus) struct Recipient<T> {
    pub(in crate::cluster::consensus) sender: oneshot::Sender<T>,
    runtime: Handle,
}

/// Creates a channel for one value. The current runtime delivers the value, so it must keep running.
pub(in crate::cluster::consensus) fn channel<T>() -> (Recipient<T>, oneshot::Receiver<T>) {
    let (sender, receiver) = oneshot::channel();
    (Recipient { sender, runtime: Handle::current() }, receiver)
}

/// Sends each value to its recipient, with one wake-up per runtime. Drops a value if its receiver no longer exists.
pub(in crate::cluster::consensus) fn send_all<T: Send + 'static>(
    messages: impl ExactSizeIterator<Item = (Recipient<T>, T)>,
) {
    let send = |(recipient, value): (Recipient<T>, T)| drop(recipient.sender.send(value));
    let total = messages.len();
    if total == 1 {
        return messages.for_each(send);
    }
    let mut groups: Vec<(Handle, Vec<_>)> = Vec::new();
    for (recipient, value) in messages {
        let group =
            groups.iter().position(|(runtime, _)| runtime.id() == recipient.runtime.id()).unwrap_or_else(|| {
                groups.push((recipient.runtime.clone(), Vec::with_capacity(total / (1 + groups.len()))));
                groups.len() - 1
            });
        groups[group].1.push((recipient, value));
    }
    for (runtime, group) in groups {
        runtime.spawn(async move { group.into_iter().for_each(send) });
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use tokio::runtime::{Builder, Runtime};

    use super::*;

    fn runtime() -> Runtime {
        Builder::new_current_thread().build().unwrap()
    }

    /// Sends the numbers from 0 to 5 to channels that alternate between two runtimes. Returns the receivers.
    fn send_numbers(runtimes: [&Handle; 2]) -> Vec<oneshot::Receiver<usize>> {
        let open = |number: usize| {
            let _entered = runtimes[number % 2].enter();
            let (recipient, receiver) = channel();
            ((recipient, number), receiver)
        };
        let (messages, receivers): (Vec<_>, _) = (0..6).map(open).unzip();
        send_all(messages.into_iter());
        receivers
    }

    #[test]
    fn a_blocked_runtime_does_not_delay_the_others() {
        crate::base::clock::watchdog::arm();
        let runtimes = [runtime(), runtime()];
        let mut receivers = send_numbers(runtimes.each_ref().map(Runtime::handle));
        for number in [1, 3, 5, 0, 2, 4] {
            assert_eq!(runtimes[number % 2].block_on(&mut receivers[number]), Ok(number));
        }
    }

    #[test]
    fn channels_of_a_stopped_runtime_are_closed() {
        crate::base::clock::watchdog::arm();
        let (stopped, running) = (runtime().handle().clone(), runtime());
        let mut receivers = send_numbers([&stopped, running.handle()]);
        assert!(running.block_on(&mut receivers[0]).is_err());
        assert_eq!(running.block_on(&mut receivers[1]), Ok(1));
    }
}
