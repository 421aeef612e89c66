//! A coordinator over a log in memory.

use ringfence_engine::formats::batch;

use super::*;
use crate::metadata_cache::NodeInfo;
use crate::settings::Config;
use crate::settings::memory::StateKind;
use crate::{BufSlice, ShardId};

pub(super) struct Rig {
    pub(super) coordinator: TransactionCoordinator,
    pub(super) metadata: MetadataCache,
    pub(super) now: Now,
    pub(super) log: BTreeMap<Offset, BufSlice>,
    pub(super) end: Offset,
    /// No append is committed any more.
    pub(super) is_deposed: bool,
}

impl Rig {
    pub(super) fn new(limit: usize) -> Rig {
        Rig::load(limit, BTreeMap::new(), Offset(0))
    }

    pub(super) fn load(limit: usize, log: BTreeMap<Offset, BufSlice>, end: Offset) -> Rig {
        let config = Config::default().transactions;
        let mut coordinator =
            TransactionCoordinator::new(config, Budget::new(StateKind::Transactions, limit));
        coordinator.lead(&[Term {
            partition: PartitionId::default(),
            epoch: LeaderEpoch(1),
        }]);
        let mut rig = Rig {
            coordinator,
            metadata: MetadataCache::new(NodeInfo::default()),
            now: NOW,
            log,
            end,
            is_deposed: false,
        };
        rig.settle();
        rig
    }

    fn execute(&mut self, operation: LogOperation) -> LogResult {
        match operation {
            LogOperation::Read { from, .. } => LogResult::Read {
                records: self.log.get(&from).cloned().into_iter().collect(),
                start: Offset(0),
                end: self.end,
            },
            LogOperation::Append(records) => {
                let mut bytes = records.to_vec();
                let mut header = batch::validate(&bytes).unwrap();
                batch::stamp(&mut bytes, &mut header, self.end, LeaderEpoch(1), None);
                self.log.insert(self.end, BufSlice::copy_of(&bytes));
                self.end = header.next_offset();
                LogResult::Appended
            }
        }
    }

    /// Does all that is due, and returns the last response.
    pub(super) fn settle(&mut self) -> Option<TransactionResult> {
        let (now, mut response) = (self.now, None);
        while self.coordinator.has_outputs()
            || self.coordinator.next_wake().is_some_and(|at| at <= now.instant())
        {
            self.coordinator.poll(now, &self.metadata);
            for output in self.coordinator.take_outputs() {
                match output {
                    Output::Respond(_, result) => response = Some(result),
                    Output::Log(..) if self.is_deposed => {}
                    Output::Log(term, operation) => {
                        let result = self.execute(operation);
                        self.coordinator.complete(now, &self.metadata, term, result);
                    }
                    Output::WantProducerId(_) => {
                        let id = self.end.0 as i64;
                        self.coordinator
                            .update(now, &self.metadata, 0, |it, cx| it.on_producer_id(cx, id));
                    }
                    Output::Marker(..) => panic!("no topic exists"),
                }
            }
        }
        response
    }

    pub(super) fn pass(&mut self, ms: u64) {
        self.now.mono = self.now.after_ms(ms);
        self.settle();
    }

    pub(super) fn call(&mut self, request: TransactionRequest) -> TransactionResult {
        self.try_call(request).expect("a response")
    }

    pub(super) fn try_call(&mut self, request: TransactionRequest) -> Option<TransactionResult> {
        let call = TransactionCall {
            partition: PartitionId::default(),
            request,
        };
        let ticket = Ticket {
            home: ShardId(0),
            call: 0,
        };
        self.coordinator.handle(self.now, &self.metadata, ticket, call);
        self.settle()
    }

    pub(super) fn init(&mut self, id: &str) -> Result<Producer, GroupError> {
        match self.call(TransactionRequest::Init {
            id: id.into(),
            timeout_ms: 10_000,
            current: None,
        })? {
            TransactionResponse::Producer(producer) => Ok(producer),
            other => panic!("{other:?}"),
        }
    }
}
