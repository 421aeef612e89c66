//! Connects the service for fault scenarios to the control loop.

use std::rc::Rc;
use std::sync::Arc;

use ringfence_client::executor::spawn_local;
use ringfence_core::mailbox::{JsonResult, Message};
use ringfence_core::stats::ShardStats;
use ringfence_engine::types::ShardId;
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::Refusal;
use ringfence_protocol::native::scenario::ScenarioRequest;
use tokio::sync::mpsc::UnboundedSender;

use super::security::Task;
use crate::console::OwnBroker;
use crate::runtime::mailbox::{Post, Receipt};
use crate::scenarios::{ScenarioService, ScenarioSetup};

pub(super) struct Scenarios {
    /// `None` without fault injection.
    service: Option<Rc<ScenarioService>>,
    tasks: UnboundedSender<Task>,
}

impl Scenarios {
    pub(super) fn new(
        setup: Option<ScenarioSetup>,
        broker: &OwnBroker,
        stats: &[Arc<ShardStats>],
        tasks: &UnboundedSender<Task>,
    ) -> Scenarios {
        let (shards, sender) = (stats.len() as u16, tasks.clone());
        let publish = move |armed, receipt: Receipt| {
            for shard in (0..shards).map(ShardId) {
                // Fails only while the thread shuts down.
                let _ = sender.send(Task::Post(
                    shard,
                    Post::Scenarios(Arc::clone(&armed), receipt.clone()),
                ));
            }
        };
        if let Some(setup) = setup.as_ref().filter(|it| it.is_down() || it.is_disposable) {
            publish(
                Arc::new(ringfence_core::faults::scenario::ArmedScenarios {
                    all: Vec::new(),
                    is_down: setup.is_down(),
                    is_disposable: setup.is_disposable,
                }),
                tokio::sync::mpsc::channel(1).0,
            );
        }
        Scenarios {
            service: setup
                .map(|setup| ScenarioService::new(setup, broker.clone(), stats.to_vec(), Box::new(publish))),
            tasks: tasks.clone(),
        }
    }

    pub(super) fn service(&self) -> Option<&Rc<ScenarioService>> {
        self.service.as_ref()
    }

    pub(super) fn is_down(&self) -> bool {
        self.service().is_some_and(|it| it.setup().is_down())
    }

    pub(super) fn has_restarted(&self) -> bool {
        self.service().is_some_and(|it| it.setup().inherited.is_some())
    }

    pub(super) fn on_request(&self, shard: ShardId, call: u64, request: ScenarioRequest) {
        let (service, tasks) = (self.service.clone(), self.tasks.clone());
        spawn_local(async move {
            let result = match service {
                Some(service) if service.is_restarting() => Err(Refusal::of(WireError::ShuttingDown)),
                Some(service) => {
                    let _hold = service.hold_restart();
                    service.handle(request).await
                }
                None => Err(Refusal::of(WireError::FaultInjectionOff)),
            };
            let _ = tasks.send(Task::Respond(
                shard,
                Message::JsonDone(call, Box::new(JsonResult::Scenario(result))),
            ));
        });
    }
}
