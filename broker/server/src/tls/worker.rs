//! A thread for work that would stall a shard. Client addresses are served round-robin.

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;
use std::{fmt, io, thread};

/// The thread ends after this long without work, and is started again by the next job.
const IDLE: Duration = Duration::from_secs(60);

type Job = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct Queues {
    jobs: HashMap<IpAddr, VecDeque<Job>>,
    turns: VecDeque<IpAddr>,
    is_running: bool,
}

impl Queues {
    fn pop(&mut self) -> Option<Job> {
        let address = self.turns.pop_front()?;
        let queue = self.jobs.get_mut(&address)?;
        let job = queue.pop_front();
        if queue.is_empty() {
            drop(self.jobs.remove(&address));
        } else {
            self.turns.push_back(address);
        }
        job
    }
}

#[derive(Default)]
pub(crate) struct Worker {
    name: &'static str,
    max_per_address: usize,
    /// The process's cores. The affinity is not inherited, because the spawning thread may be pinned to a shard's core.
    cores: Vec<usize>,
    /// The cores without a shard, if any.
    spare_cores: std::sync::OnceLock<Vec<usize>>,
    shared: Arc<(Mutex<Queues>, Condvar)>,
}

impl fmt::Debug for Worker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl Worker {
    pub(super) fn new(name: &'static str, max_per_address: usize) -> Worker {
        Worker {
            name,
            max_per_address,
            cores: affinity::get_thread_affinity().unwrap_or_default(),
            ..Worker::default()
        }
    }

    pub(super) fn avoid_cores(&self, taken: &[usize]) {
        let mut spare = self.cores.clone();
        spare.retain(|core| !taken.contains(core));
        if !spare.is_empty() {
            self.spare_cores.get_or_init(|| spare);
        }
    }

    pub(crate) fn submit(&self, address: IpAddr, job: impl FnOnce() + Send + 'static) -> io::Result<()> {
        let mut queues = self.shared.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !queues.is_running {
            let (shared, cores) = (
                Arc::clone(&self.shared),
                self.spare_cores.get().unwrap_or(&self.cores).clone(),
            );
            thread::Builder::new()
                .name(self.name.to_owned())
                .spawn(move || run(&shared, &cores))?;
            queues.is_running = true;
        }
        let queue = queues.jobs.entry(address).or_default();
        if queue.len() >= self.max_per_address {
            return Err(io::Error::other("its address has reached max.handshakes.per.ip"));
        }
        queue.push_back(Box::new(job));
        if queue.len() == 1 {
            queues.turns.push_back(address);
        }
        drop(queues);
        self.shared.1.notify_one();
        Ok(())
    }
}

fn run((queues, added): &(Mutex<Queues>, Condvar), cores: &[usize]) {
    // Best effort: both only keep the worker from delaying shards.
    let _ = (
        affinity::set_thread_affinity(cores),
        rustix::process::setpriority_process(None, 5),
    );
    loop {
        let locked = queues.lock().unwrap_or_else(PoisonError::into_inner);
        let (mut locked, _) = added
            .wait_timeout_while(locked, IDLE, |queues| queues.turns.is_empty())
            .unwrap_or_else(PoisonError::into_inner);
        let job = locked.pop();
        locked.is_running = job.is_some();
        drop(locked);
        let Some(job) = job else { return };
        // A panic is logged, and only its connection times out.
        let _ = std::panic::catch_unwind(std::panic::AssertUnwindSafe(job));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn a_flood_is_refused_and_others_go_between() {
        let (worker, (done, order), (go, gate)) = (Worker::new("test", 3), channel(), channel::<()>());
        worker.submit([9; 4].into(), move || _ = gate.recv()).unwrap();
        let taken = [1, 1, 1, 1, 2].map(|host| {
            let done = done.clone();
            worker
                .submit([host; 4].into(), move || done.send(host).unwrap())
                .is_ok()
        });
        drop((go, done));
        assert_eq!(taken, [true, true, true, false, true]);
        assert_eq!(order.iter().collect::<Vec<_>>(), [1, 2, 1, 1]);
    }
}
