//! The fault injection service: distributes the fault plan's rules to every shard's disk driver, and collects their
//! counts.
//!
//! It is sans-IO: it takes requests and counts, and emits commands and responses. Commands go to the drivers, so that
//! the shards' logic stays unaware of injected faults. A response waits until every shard has executed its command.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use ringfence_core::control_thread::admin::RequestOrigin;
use ringfence_core::faults::plan::{self, MAX_RULES, Plan, PlannedFault};
use ringfence_core::metadata::topic::command::AdminCommand;
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::io::uring::Injector;
use ringfence_engine::types::ShardId;
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::{
    FaultAdd, FaultAdded, FaultClear, FaultCleared, FaultCount, FaultPlanInfo, FaultRule, FaultStatus,
    Refusal, Request, Response,
};

/// A rule with its id.
pub(crate) type Numbered = (u32, PlannedFault);

/// A command for a shard's fault injector.
#[derive(Debug, Clone)]
pub(crate) enum FaultCommand {
    /// Adds rules, after reseeding the injector if there is a seed.
    Add {
        seed: Option<u64>,
        faults: Arc<[Numbered]>,
    },
    /// Removes rules.
    Clear(Arc<[u32]>),
    /// Only reports the counts.
    Report,
}

/// How many operations a rule has matched, and how many faults it has injected, on one shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RuleCount {
    pub(crate) id: u32,
    pub(crate) seen: u64,
    pub(crate) fired: u64,
}

/// Executes a command, and returns the counts of all rules.
pub(crate) fn execute_fault_command(
    injector: &mut Injector,
    shard: ShardId,
    order: &FaultCommand,
) -> Vec<RuleCount> {
    match order {
        FaultCommand::Add { seed, faults } => {
            if let Some(seed) = seed {
                injector.reseed(*seed);
            }
            for (id, planned) in faults.iter() {
                if planned.rule.shard.is_none_or(|only| only == shard) {
                    injector.insert(*id, planned.fault.clone());
                }
            }
        }
        FaultCommand::Clear(ids) => ids.iter().for_each(|id| injector.remove(*id)),
        FaultCommand::Report => {}
    }
    let count = |rule: &ringfence_engine::io::fault::Rule| RuleCount {
        id: rule.id,
        seen: rule.seen,
        fired: rule.fired,
    };
    injector.rules().iter().map(count).collect()
}

/// An effect for the control thread to execute.
#[derive(Debug)]
pub(super) enum FaultEffect {
    /// Sends the command to every shard.
    ControlCommand { token: u64, order: FaultCommand },
    /// Responds to a request.
    Respond {
        origin: RequestOrigin,
        response: Box<Response<BufSlice>>,
    },
}

/// What to do when every shard has reported.
#[derive(Debug)]
enum Job {
    Respond(Box<Response<BufSlice>>),
    List,
}

#[derive(Debug)]
struct PendingJob {
    origin: RequestOrigin,
    left: u16,
    job: Job,
    counts: BTreeMap<u32, Vec<FaultCount>>,
}

/// Rules and open requests.
#[derive(Debug)]
pub(super) struct FaultService {
    /// `None` when the broker was started without fault injection.
    plan: Option<ActivePlan>,
    shards: u16,
    open: HashMap<u64, PendingJob>,
    next_token: u64,
}

#[derive(Debug)]
struct ActivePlan {
    seed: u64,
    rules: BTreeMap<u32, FaultRule>,
    next_id: u32,
}

/// Numbers the rules of the startup plan from 1.
pub(crate) fn numbered(faults: &[PlannedFault]) -> Arc<[Numbered]> {
    (1..).zip(faults.iter().cloned()).collect()
}

impl FaultService {
    /// The shards have already applied `plan`.
    pub(super) fn new(plan: Option<&Plan>, shards: u16) -> FaultService {
        let known = |plan: &Plan| ActivePlan {
            seed: plan.seed,
            rules: numbered(&plan.faults)
                .iter()
                .map(|(id, planned)| (*id, planned.rule.clone()))
                .collect(),
            next_id: plan.faults.len() as u32 + 1,
        };
        FaultService {
            plan: plan.map(known),
            shards,
            open: HashMap::new(),
            next_token: 0,
        }
    }

    /// Whether this is a fault injection request.
    pub(super) fn takes(command: &AdminCommand) -> bool {
        matches!(
            command,
            AdminCommand::Other(Request::FaultAdd(_) | Request::FaultList | Request::FaultClear(_))
        )
    }

    /// Handles a request that [`FaultService::takes`] accepts.
    pub(super) fn on_request(&mut self, origin: RequestOrigin, request: Request<BufSlice>) -> FaultEffect {
        let result = match (&mut self.plan, request) {
            (None, _) => Err(Refusal::of(WireError::FaultInjectionOff)),
            (Some(known), Request::FaultAdd(request)) => known.add(request),
            (Some(known), Request::FaultClear(request)) => known.clear(&request),
            (Some(_), Request::FaultList) => Ok((Job::List, FaultCommand::Report)),
            (Some(_), other) => Err(Refusal::because(
                WireError::InvalidRequest,
                format!("{} is not a fault injection request", other.api().name()),
            )),
        };
        match result {
            Ok((job, order)) => {
                self.next_token += 1;
                let open = PendingJob {
                    origin,
                    left: self.shards,
                    job,
                    counts: BTreeMap::new(),
                };
                self.open.insert(self.next_token, open);
                FaultEffect::ControlCommand {
                    token: self.next_token,
                    order,
                }
            }
            Err(refusal) => {
                tracing::info!(why = %refusal.message, "fault request refused");
                FaultEffect::Respond {
                    origin,
                    response: Box::new(Response::Refused(refusal)),
                }
            }
        }
    }

    /// Handles a shard's counts. Returns the response after the last shard.
    pub(super) fn on_counts(
        &mut self,
        shard: ShardId,
        token: u64,
        counts: &[RuleCount],
    ) -> Option<FaultEffect> {
        let open = self.open.get_mut(&token)?;
        for RuleCount { id, seen, fired } in counts.iter().copied() {
            let count = FaultCount { shard, seen, fired };
            open.counts.entry(id).or_default().push(count);
        }
        open.left -= 1;
        if open.left > 0 {
            return None;
        }
        let PendingJob {
            origin, job, counts, ..
        } = self.open.remove(&token)?;
        let response = match job {
            Job::Respond(response) => response,
            Job::List => Box::new(Response::FaultList(self.plan.as_ref()?.info(counts))),
        };
        Some(FaultEffect::Respond { origin, response })
    }
}

impl ActivePlan {
    fn add(&mut self, request: FaultAdd) -> Result<(Job, FaultCommand), Refusal> {
        let refuse = |message: String| Refusal::because(WireError::InvalidRequest, message);
        if request.rules.len() + self.rules.len() > MAX_RULES {
            let message = format!(
                "the plan has {} rules and may have {MAX_RULES}; `ringfence fault clear` makes room",
                self.rules.len()
            );
            return Err(refuse(message));
        }
        let faults: Vec<PlannedFault> = request
            .rules
            .into_iter()
            .map(PlannedFault::new)
            .collect::<Result<_, _>>()
            .map_err(|error| refuse(error.to_string()))?;
        if request.reseed {
            self.seed = request.seed;
        }
        let faults: Arc<[Numbered]> = (self.next_id..).zip(faults).collect();
        for (id, planned) in faults.iter() {
            tracing::warn!(rule = id, fault = %plan::sentence(&planned.rule), "fault rule added");
            self.rules.insert(*id, planned.rule.clone());
        }
        self.next_id += faults.len() as u32;
        let ids = faults.iter().map(|(id, _)| *id).collect();
        let job = Job::Respond(Box::new(Response::FaultAdd(FaultAdded { ids })));
        let seed = request.reseed.then_some(request.seed);
        Ok((job, FaultCommand::Add { seed, faults }))
    }

    fn clear(&mut self, request: &FaultClear) -> Result<(Job, FaultCommand), Refusal> {
        if let Some(id) = request.ids.iter().find(|id| !self.rules.contains_key(id)) {
            let message = format!("there is no rule {id}; `ringfence fault list` shows the rules");
            return Err(Refusal::because(WireError::InvalidRequest, message));
        }
        let mut ids = if request.ids.is_empty() {
            self.rules.keys().copied().collect()
        } else {
            request.ids.clone()
        };
        ids.sort_unstable();
        ids.dedup();
        for id in &ids {
            self.rules.remove(id);
        }
        tracing::warn!(rules = ?ids, "fault rules cleared");
        let rules = ids.len() as u32;
        let job = Job::Respond(Box::new(Response::FaultClear(FaultCleared { rules })));
        Ok((job, FaultCommand::Clear(ids.into())))
    }

    fn info(&self, mut counts: BTreeMap<u32, Vec<FaultCount>>) -> FaultPlanInfo {
        let status = |(id, rule): (&u32, &FaultRule)| {
            let mut counts = counts.remove(id).unwrap_or_default();
            counts.sort_unstable_by_key(|count| count.shard);
            FaultStatus {
                id: *id,
                rule: rule.clone(),
                counts,
            }
        };
        FaultPlanInfo {
            seed: self.seed,
            rules: self.rules.iter().map(status).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const ORIGIN: RequestOrigin = RequestOrigin {
        shard: ShardId(1),
        call: 9,
    };

    fn rule(effect: &str, shard: Option<u16>) -> FaultRule {
        FaultRule {
            effect: effect.into(),
            class: String::new(),
            operation: String::new(),
            path: String::new(),
            shard: shard.map(ShardId),
            after: 0,
            per_million: 1_000_000,
            times: 0,
            stall_ms: 0,
        }
    }

    fn add(rules: Vec<FaultRule>) -> Request<BufSlice> {
        Request::FaultAdd(FaultAdd {
            reseed: true,
            seed: 5,
            rules,
        })
    }

    /// Two shards' drivers.
    struct Drivers(Vec<Injector>);

    impl Drivers {
        fn new() -> Drivers {
            Drivers((0..2).map(|shard| Injector::new(shard, 1)).collect())
        }

        /// Executes the command on every shard, and returns the response.
        fn done(&mut self, service: &mut FaultService, act: FaultEffect) -> Response<BufSlice> {
            let FaultEffect::ControlCommand { token, order } = act else {
                panic!("{act:?}")
            };
            let mut last = None;
            for (shard, injector) in (0..).map(ShardId).zip(&mut self.0) {
                assert!(last.is_none(), "responded before every shard was done");
                let counts = execute_fault_command(injector, shard, &order);
                last = service.on_counts(shard, token, &counts);
            }
            match last {
                Some(FaultEffect::Respond {
                    origin: ORIGIN,
                    response,
                }) => *response,
                other => panic!("{other:?}"),
            }
        }
    }

    fn ids(response: Response<BufSlice>) -> Vec<u32> {
        match response {
            Response::FaultAdd(added) => added.ids,
            other => panic!("{other:?}"),
        }
    }

    fn refused(act: FaultEffect) -> Refusal {
        match act {
            FaultEffect::Respond {
                origin: ORIGIN,
                response,
            } => match *response {
                Response::Refused(refusal) => refusal,
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn without_the_flag_everything_is_refused_and_the_flag_named() {
        let mut service = FaultService::new(None, 2);
        let clear = Request::FaultClear(FaultClear { ids: Vec::new() });
        for request in [add(vec![rule("eio", None)]), Request::FaultList, clear] {
            let refusal = refused(service.on_request(ORIGIN, request));
            assert_eq!(refusal.error, Some(WireError::FaultInjectionOff));
            assert!(refusal.message.contains("--enable-fault-injection"));
        }
    }

    #[test]
    fn rules_come_go_and_are_listed_with_their_counts() {
        let (mut service, mut drivers) = (FaultService::new(Some(&Plan::default()), 2), Drivers::new());
        let act = service.on_request(ORIGIN, add(vec![rule("eio", None), rule("enospc", Some(1))]));
        let added = drivers.done(&mut service, act);
        assert_eq!(ids(added), [1, 2]);
        assert_eq!(
            drivers.0[0].rules().len(),
            1,
            "a rule of shard 1 is not on shard 0"
        );
        assert_eq!(drivers.0[1].rules().len(), 2);
        let act = service.on_request(ORIGIN, Request::FaultList);
        let Response::FaultList(info) = drivers.done(&mut service, act) else {
            panic!("a list")
        };
        assert_eq!((info.seed, info.rules.len()), (5, 2));
        assert_eq!(info.rules[0].counts.len(), 2);
        assert_eq!(info.rules[1].counts.len(), 1);
        assert_eq!(info.rules[1].rule, rule("enospc", Some(1)));
        let act = service.on_request(ORIGIN, Request::FaultClear(FaultClear { ids: vec![1, 1] }));
        let cleared = drivers.done(&mut service, act);
        assert_matches!(cleared, Response::FaultClear(FaultCleared { rules: 1 }));
        assert!(drivers.0[0].rules().is_empty());
        let act = service.on_request(ORIGIN, add(vec![rule("eio", None)]));
        let added = drivers.done(&mut service, act);
        assert_eq!(ids(added), [3], "numbers are not used again");
        let act = service.on_request(ORIGIN, Request::FaultClear(FaultClear { ids: Vec::new() }));
        drivers.done(&mut service, act);
        assert!(drivers.0.iter().all(|injector| injector.rules().is_empty()));
    }

    #[test]
    fn one_wrong_rule_refuses_all_of_them() {
        let mut service = FaultService::new(Some(&Plan::default()), 2);
        let refusal =
            refused(service.on_request(ORIGIN, add(vec![rule("eio", None), rule("bit-flip", None)])));
        assert_eq!(refusal.error, Some(WireError::InvalidRequest));
        assert!(refusal.message.contains("write"), "{}", refusal.message);
        let refusal = refused(service.on_request(ORIGIN, add(vec![rule("eio", None); MAX_RULES + 1])));
        assert!(refusal.message.contains("64"), "{}", refusal.message);
        let clear = Request::FaultClear(FaultClear { ids: vec![1] });
        let refusal = refused(service.on_request(ORIGIN, clear));
        assert!(refusal.message.contains("no rule 1"), "{}", refusal.message);
    }
}
