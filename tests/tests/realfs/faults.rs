//! A file system that fails under the real ring: each fault, and what a broker makes of it.
//!
//! In all of them nothing is acknowledged that is not there after the next start on a healed disk, no wrong byte is
//! served, and what is refused is refused with a typed error.

use std::sync::Arc;
use std::sync::mpsc::channel;
use std::thread;

use ringfence_engine::io::sim::Rng;
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::{Api, Response};
use ringfence_tests::faulty_dir::FaultyDir;
use ringfence_tests::faulty_dir::fault::{Effect, Fault, Operation, Thaw};
use ringfence_tests::native::{From, Native};
use ringfence_tests::process::{http_get, scratch, skip, wait_until};
use ringfence_tests::stream::{Stop, Trigger};
use ringfence_tests::writer::Writer;

use super::Fixture;

const JOURNAL: &str = "/journal/";
const EIO: Effect = Effect::Fail(libc::EIO);
const ENOSPC: Effect = Effect::Fail(libc::ENOSPC);

type Faulty = Fixture<FaultyDir>;

/// A broker on a failing directory that does not fail yet; says so where there can be none.
pub(super) fn faulty(test: &str) -> Option<Faulty> {
    faulty_with(test, &[])
}

/// The same with arguments of `serve`.
fn faulty_with(test: &str, args: &[&str]) -> Option<Faulty> {
    if let Some(reason) = FaultyDir::missing() {
        skip(test, &reason);
        return None;
    }
    let dir = scratch();
    let ground = FaultyDir::new(dir.path());
    let data = ground.path().join("data");
    Some(Fixture::on(ground, data, dir, args))
}

impl Faulty {
    /// Full load, into which `fault` comes; how the load ended.
    fn load_until(&mut self, fault: Fault) -> Stop {
        let (bell, heard) = channel();
        let trigger = Trigger::new(200, bell);
        let address = self.broker.setup.native;
        let end = thread::scope(|scope| {
            let load = scope.spawn(|| self.stream.run(address, 0, &trigger));
            heard.recv().expect("the trigger outlives the wait");
            self.ground.board().add(fault);
            load.join().expect("a stream does not panic")
        });
        assert!(trigger.reached());
        assert!(self.ground.board().hits() > 0, "the fault struck");
        end
    }

    /// The disk is whole again; after a restart everything promised is there and records are taken.
    fn heal_and_check(&mut self) {
        self.ground.board().clear();
        self.broker.kill_and_restart();
        self.check();
        let mut native = self.connect();
        assert_eq!(self.stream.work(&mut native, 100), Ok(()));
        self.check();
    }

    /// A journal that failed fences the shard, which says so; what it acknowledged is still served.
    fn a_failed_journal_fences(&mut self, fault: Fault) {
        let end = self.load_until(fault);
        assert_eq!(
            end,
            Stop::Refused(WireError::StorageError),
            "{}",
            self.broker.output()
        );
        self.broker.wait_fenced();
        self.check();
        let mut native = self.connect();
        let again = self.stream.settle(&mut native);
        assert_eq!(
            again,
            Err(Stop::Refused(WireError::StorageError)),
            "the failure is final"
        );
        self.heal_and_check();
    }

    /// A segment that failed fences its partition; the others go on.
    fn a_failed_segment_fences(&mut self, effect: Effect) {
        let end = self.load_until(Fault::always(Operation::Write, &self.directory(0), effect));
        assert_eq!(
            end,
            Stop::Refused(WireError::StorageError),
            "{}",
            self.broker.output()
        );
        self.check();
        let mut native = self.connect();
        let fenced = self.stream.writers.remove(0);
        assert_eq!(self.stream.work(&mut native, 300), Ok(()), "the others go on");
        self.stream.writers.insert(0, fenced);
        self.heal_and_check();
    }

    /// The directory of partition `index`, as part of a path.
    fn directory(&self, index: usize) -> String {
        let partition = self.stream.writers[index].partition();
        format!("/{}-{}/", partition.topic, partition.index)
    }
}

/// Files are buffered then, and synced all the same; a warning says so.
#[test]
fn without_direct_io_everything_works_with_a_warning() {
    if let Some(reason) = FaultyDir::missing() {
        return skip("without_direct_io_everything_works_with_a_warning", &reason);
    }
    let dir = scratch();
    let ground = FaultyDir::new(dir.path());
    let refusal = Effect::Fail(libc::EINVAL);
    ground
        .board()
        .add(Fault::always(Operation::DirectOpen, "", refusal));
    let data = ground.path().join("data");
    let mut f = Fixture::on(ground, data, dir, &[]);
    assert!(f.ground.board().hits() > 0, "it asked for direct I/O");
    let mut native = f.connect();
    assert_eq!(f.stream.work(&mut native, 1_000), Ok(()));
    f.check();
    f.broker.kill_and_restart();
    f.check();
    let output = f.broker.output();
    assert!(output.contains("refuses O_DIRECT"), "{output}");
}

#[test]
fn a_failed_journal_write_fences_the_shard() {
    if let Some(mut f) = faulty("a_failed_journal_write_fences_the_shard") {
        f.a_failed_journal_fences(Fault::once(Operation::Write, JOURNAL, EIO));
    }
}

/// The bytes are there, the promise is not; a later sync that succeeds promises nothing of them.
#[test]
fn a_failed_journal_sync_fences_the_shard() {
    if let Some(mut f) = faulty("a_failed_journal_sync_fences_the_shard") {
        f.a_failed_journal_fences(Fault::once(Operation::Sync, JOURNAL, EIO));
    }
}

#[test]
fn a_failed_segment_write_fences_its_partition_alone() {
    if let Some(mut f) = faulty("a_failed_segment_write_fences_its_partition_alone") {
        f.a_failed_segment_fences(EIO);
    }
}

#[test]
fn a_failed_read_is_an_error_and_not_a_loss() {
    let Some(mut f) = faulty("a_failed_read_is_an_error_and_not_a_loss") else {
        return;
    };
    let mut native = f.connect();
    // Twice what it takes for the first segments to leave memory.
    assert_eq!(f.stream.work(&mut native, 12_000), Ok(()));
    let partition = f.stream.writers[0].partition();
    for effect in [EIO, Effect::FlipBit] {
        f.ground
            .board()
            .add(Fault::always(Operation::Read, ".log", effect));
        let read = native.fetch(From::offset(partition, 0)).expect("an answer");
        f.ground.board().wait_for_hits(1);
        let typed = [WireError::StorageError, WireError::DamagedRange];
        assert!(
            read.error.is_some_and(|error| typed.contains(&error)),
            "{effect:?}: {:?}, with {} bytes",
            read.error,
            read.records.iter().map(|bytes| bytes.len()).sum::<usize>()
        );
        f.ground.board().clear();
        // What is not served now is served after the next start; nothing wrong is served before it.
        let survey = f.stream.writers[0].check_around_damage(&mut native);
        assert!(survey.served > 0, "{survey:?}");
        f.broker.kill_and_restart();
        native = f.connect();
        f.check();
    }
    f.heal_and_check();
}

#[test]
fn no_space_refuses_until_there_is_some() {
    let Some(mut f) = faulty("no_space_refuses_until_there_is_some") else {
        return;
    };
    // Both, as on a full disk: the place of new bytes cannot be made, and what has none cannot be written.
    let allocate = Fault::always(Operation::Allocate, "/logs/", ENOSPC);
    f.ground
        .board()
        .add(Fault::always(Operation::Write, ".index", ENOSPC));
    let end = f.load_until(allocate);
    assert_eq!(end, Stop::Refused(WireError::DiskFull), "{}", f.broker.output());
    f.check();
    f.broker.kill_and_restart();
    f.check();
    f.ground.board().clear();
    f.wait_for_service(0);
    f.heal_and_check();
}

/// Half of what was asked for is no error of a read, nor is an interruption: the ring asks for the rest, or again.
fn odd_reads_change_nothing(test: &str, path: &str, effect: Effect) {
    let Some(mut f) = faulty(test) else { return };
    let fault = Fault::always(Operation::Read, path, effect);
    f.ground.board().add(fault.one_in(2));
    let mut native = f.connect();
    assert_eq!(f.stream.work(&mut native, 3_000), Ok(()));
    f.check();
    // The journal is replayed in short pieces too; segments have all there is after a clean stop.
    if path == JOURNAL {
        f.broker.kill_and_restart();
    } else {
        assert!(f.broker.stop().success());
        f.broker = f.broker.setup.start();
    }
    f.check();
    assert!(f.ground.board().hits() > 5, "{:?}", f.ground.board());
    f.heal_and_check();
}

#[test]
fn short_journal_reads_change_nothing() {
    odd_reads_change_nothing("short_journal_reads_change_nothing", JOURNAL, Effect::Short);
}

#[test]
fn interrupted_journal_reads_change_nothing() {
    let effect = Effect::Fail(libc::EINTR);
    odd_reads_change_nothing("interrupted_journal_reads_change_nothing", JOURNAL, effect);
}

#[test]
fn short_segment_reads_change_nothing() {
    odd_reads_change_nothing("short_segment_reads_change_nothing", "/logs/", Effect::Short);
}

/// The kernel makes EIO of a short answer to an asynchronous write, although half of the bytes are there.
#[test]
fn a_short_journal_write_fences_the_shard() {
    if let Some(mut f) = faulty("a_short_journal_write_fences_the_shard") {
        f.a_failed_journal_fences(Fault::once(Operation::Write, JOURNAL, Effect::Short));
    }
}

#[test]
fn a_short_segment_write_fences_its_partition_alone() {
    if let Some(mut f) = faulty("a_short_segment_write_fences_its_partition_alone") {
        f.a_failed_segment_fences(Effect::Short);
    }
}

/// A bit that flips or a write that gets lost on its way to a segment destroys what it hits, on one copy; everything
/// else is served, and nothing wrong.
fn a_silent_fault_is_found(test: &str, effect: Effect) {
    let Some(mut f) = faulty(test) else { return };
    let fault = Fault::once(
        Operation::Write,
        &format!("{}00000000000000000000.log", f.directory(0)),
        effect,
    );
    f.ground.board().add(fault);
    let mut native = f.connect();
    assert_eq!(f.stream.work(&mut native, 1_500), Ok(()));
    // A start writes again what no checkpoint knows to be written.
    while f.broker.metric("ringfence_checkpoints_total") < 1.0 {
        assert_eq!(f.stream.work(&mut native, 100), Ok(()));
    }
    // A stop writes all there is. On a slow disk that is one write, and everything until then may be hit.
    assert!(f.broker.stop().success());
    assert_eq!(f.ground.board().hits(), 1);
    let exposed = f.stream.writers[0].acknowledged();
    f.broker = f.broker.setup.start();
    let mut native = f.connect();
    assert_eq!(f.stream.work(&mut native, 1_500), Ok(()), "records are taken");
    assert!(f.broker.stop().success());
    f.broker = f.broker.setup.start();
    let mut native = f.connect();
    let hit = f.stream.writers[0].check_around_damage(&mut native);
    assert!(
        (1..=exposed).contains(&hit.damaged),
        "the damage is seen: {hit:?}"
    );
    let later = f.stream.writers[0].acknowledged() - exposed;
    assert!(
        later > 0 && hit.served >= later,
        "what came later is served: {hit:?}"
    );
    for writer in &mut f.stream.writers[1..] {
        writer.check(&mut native);
    }
    assert_eq!(f.stream.work(&mut native, 100), Ok(()), "records are taken");
}

#[test]
fn a_flipped_bit_is_never_served() {
    a_silent_fault_is_found("a_flipped_bit_is_never_served", Effect::FlipBit);
}

#[test]
fn a_lost_write_is_never_served() {
    a_silent_fault_is_found("a_lost_write_is_never_served", Effect::Lost);
}

/// A journal that hangs holds acknowledgements back; beyond the limit its shard takes no new records and says so, until the
/// disk answers.
#[test]
fn a_stalled_journal_acknowledges_nothing_and_serves_what_is_there() {
    let test = "a_stalled_journal_acknowledges_nothing_and_serves_what_is_there";
    let Some(mut f) = faulty_with(test, &["--set", "log.stall.limit.ms=4000"]) else {
        return;
    };
    let _thaw = Thaw(Arc::clone(f.ground.board()));
    let mut native = f.connect();
    assert_eq!(f.stream.work(&mut native, 200), Ok(()));
    f.ground
        .board()
        .add(Fault::always(Operation::Write, JOURNAL, Effect::Stall));
    let request = f.stream.writers[0].next_batch(&mut Rng::new(1));
    native.send(&request).expect("the broker takes it");
    f.ground.board().wait_for_hits(1);
    // Reads go on, and see only what is durable.
    let mut reader = f.connect();
    for writer in &mut f.stream.writers {
        assert_eq!(writer.check(&mut reader), writer.acknowledged());
    }
    let admin = f.broker.setup.admin;
    wait_until(
        "a failing readiness",
        || matches!(http_get(admin, "/readyz"), Ok((503, why)) if why.contains("DISK_STALLED")),
    );
    assert_eq!(f.broker.admin("/livez"), "ok\n");
    let next = f.stream.writers[1].next_batch(&mut Rng::new(2));
    reader.send(&next).expect("the broker takes it");
    let refused = answer(&mut reader, &mut f.stream.writers[1]);
    assert_eq!(refused, Err(WireError::DiskStalled), "nobody new has to wait");
    for writer in &mut f.stream.writers {
        assert_eq!(writer.check(&mut reader), writer.acknowledged());
    }
    f.ground.board().clear();
    assert_eq!(
        answer(&mut native, &mut f.stream.writers[0]),
        Ok(()),
        "it is answered now"
    );
    wait_until("readiness", || matches!(http_get(admin, "/readyz"), Ok((200, _))));
    let mut native = f.connect();
    assert_eq!(f.stream.work(&mut native, 100), Ok(()), "it goes on by itself");
    f.heal_and_check();
}

/// The answer to the writer's oldest batch on this connection.
fn answer(native: &mut Native, writer: &mut Writer) -> Result<(), WireError> {
    let (_, response) = native.receive(Api::Produce).expect("the broker answers");
    let Response::Produce(answer) = response else {
        panic!("Produce was answered with {response:?}")
    };
    writer.answered(&answer.partitions[0])
}
