//! Open-loop load generator: requests are sent at a fixed rate, even if earlier requests are still in flight.
//!
//! Latencies are measured from the time at which a request is due. A server that stalls thus gets high latencies for
//! all requests that become due meanwhile.

use std::{
    cell::RefCell,
    net::SocketAddr,
    rc::Rc,
    time::{Duration, Instant},
};

use tokio::{
    io::AsyncWriteExt,
    net::TcpStream,
    task::{JoinSet, LocalSet},
    time::sleep_until,
};

use crate::load::{Load, read_response};

/// Requests of one kind: their interval, and a function that returns the n-th request.
pub(crate) struct Kind<'a> {
    pub(crate) interval: Duration,
    pub(crate) request: &'a dyn Fn(u64) -> Rc<[u8]>,
}

/// Sends each kind of request at its rate until `is_over`. Returns a result for each kind.
///
/// # Panics
///
/// A response is not 200, or a connection fails.
pub(crate) fn run(address: SocketAddr, kinds: &[Kind<'_>], is_over: &dyn Fn() -> bool) -> Vec<Load> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    // Connections without a request in flight.
    let idle: Rc<RefCell<Vec<TcpStream>>> = Rc::default();
    let latencies: Vec<Rc<RefCell<Vec<u64>>>> = kinds.iter().map(|_| Rc::default()).collect();
    let tasks = LocalSet::new();
    let begin = Instant::now();
    runtime.block_on(tasks.run_until(async {
        let mut in_flight = JoinSet::new();
        let mut sent = vec![0_u64; kinds.len()];
        loop {
            // The kinds have different offsets within an interval, so that they are not sent at the same time.
            let due_of = |kind: usize| {
                let offset = kinds[kind].interval * kind as u32 / kinds.len() as u32;
                begin + offset + kinds[kind].interval * sent[kind] as u32
            };
            let kind = (0..kinds.len()).min_by_key(|kind| due_of(*kind)).unwrap();
            let due = due_of(kind);
            sleep_until(due.into()).await;
            if is_over() {
                break;
            }
            let request = (kinds[kind].request)(sent[kind]);
            sent[kind] += 1;
            let (idle, latencies) = (Rc::clone(&idle), Rc::clone(&latencies[kind]));
            in_flight.spawn_local(async move {
                let kept = idle.borrow_mut().pop();
                let mut stream = match kept {
                    Some(stream) => stream,
                    None => TcpStream::connect(address).await.unwrap(),
                };
                stream.set_nodelay(true).unwrap();
                stream.write_all(&request).await.unwrap();
                read_response(&mut stream, &mut Vec::with_capacity(4096)).await;
                latencies.borrow_mut().push(due.elapsed().as_nanos() as u64);
                idle.borrow_mut().push(stream);
            });
        }
        in_flight.join_all().await;
    }));
    let elapsed = begin.elapsed();
    latencies.iter().map(|latencies| Load::new(elapsed, latencies.take())).collect()
}
