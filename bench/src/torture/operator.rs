//! An operator who changes the cluster during the faults, with the `ringfence` commands that a person would type.
//!
//! Each kind of action has a task of its own, so actions overlap. A refusal is a valid response; only an action that
//! cannot be undone is a problem.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::rc::Rc;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use serde::Serialize;
use tokio::task::{JoinHandle, spawn_blocking, spawn_local};

use super::breaking::{self, around};
use super::desk::Desk;
use super::event::Event;
use super::record::Dice;

/// Begins the note of an action's outcome.
const PREFIX: &str = "operator: ";
const ACCEPTED: &str = "accepted";
const REFUSED: &str = "refused";
/// The response to cancelling a decommission that was refused, or is cancelled already.
const NOTHING_TO_CANCEL: &str = "is not being decommissioned";
const UNDO_BACKOFF: Duration = Duration::from_secs(1);

const THROTTLES: [&str; 3] = ["2MB/s", "20MB/s", "0"];
const QUOTAS: [&str; 3] = ["100KB/s", "300KB/s", "5MB/s"];
/// None of these deletes records or refuses the load.
const TOPIC_SETTINGS: [&str; 4] = [
    "segment.bytes=1048576",
    "segment.ms=2000",
    "max.message.bytes=2000000",
    "message.timestamp.type=LogAppendTime",
];
const BROKER_SETTINGS: [&str; 3] = [
    "balance.max.moves=1",
    "balance.max.moves=64",
    "replica.selector.class=LeaderSelector",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Action {
    /// Remove a broker, and let it join again
    Decommission,
    /// Move leadership off a broker, and back
    Drain,
    /// Start a rebalance, and cancel it
    Rebalance,
    /// Change settings of the topic and of the cluster
    Settings,
    /// Set quotas on the load's client id
    Quotas,
}

/// One action: the arguments of `ringfence` that make it, and those that undo it.
struct Change {
    apply: String,
    undo: String,
    /// The broker that may have left the cluster.
    leaver: Option<u32>,
}

#[derive(Debug)]
pub(super) struct Operator {
    pub(super) bootstrap: String,
    pub(super) command_config: Option<PathBuf>,
    pub(super) brokers: Vec<u32>,
    pub(super) topic: String,
    /// Settings that the user chose for the topic, which stay.
    pub(super) fixed_settings: Vec<String>,
    pub(super) client_id: String,
    pub(super) rejoin_command: Option<String>,
    /// The mean time before an action, and before it is undone.
    pub(super) every: Duration,
    /// How long undoing is retried.
    pub(super) patience: Duration,
    pub(super) seed: u64,
}

impl Operator {
    /// The tasks end after the load, when they have undone their actions.
    pub(super) fn start(self, actions: &[Action], desk: &Rc<Desk>) -> Vec<JoinHandle<()>> {
        let operator = Rc::new(self);
        let start = |action: &Action| spawn_local(Rc::clone(&operator).repeat(*action, Rc::clone(desk)));
        actions.iter().map(start).collect()
    }

    async fn repeat(self: Rc<Self>, action: Action, desk: Rc<Desk>) {
        let mut dice = Dice::new(self.seed.rotate_left(24) ^ action as u64);
        // A decommission needs time to finish, and its broker to get replicas again.
        let every = self.every * if action == Action::Decommission { 4 } else { 1 };
        while desk.sleep(around(&mut dice, every)).await {
            let change = self.draw(action, &mut dice);
            let name = action.to_possible_value().expect("no action is hidden");
            desk.note(match self.ringfence(&change.apply).await {
                Ok(()) => format!("{PREFIX}{} {ACCEPTED}: {}", name.get_name(), change.apply),
                Err(cause) => format!("{PREFIX}{} {REFUSED}: {}: {cause}", name.get_name(), change.apply),
            });
            desk.sleep(around(&mut dice, every)).await;
            self.undo(&desk, &change).await;
        }
    }

    fn draw(&self, action: Action, dice: &mut Dice) -> Change {
        let (broker, throttle) = (*pick(dice, &self.brokers), pick(dice, &THROTTLES));
        let (apply, undo) = match action {
            Action::Decommission => (
                format!("cluster decommission {broker} --throttle {throttle}"),
                format!("cluster decommission {broker} --cancel"),
            ),
            Action::Drain => (
                format!("cluster drain {broker}"),
                format!("cluster drain {broker} --cancel"),
            ),
            Action::Rebalance => (
                format!("cluster rebalance --execute --throttle {throttle}"),
                "cluster rebalance --cancel".to_owned(),
            ),
            Action::Settings => self.draw_setting(dice),
            Action::Quotas => (
                format!(
                    "quotas set --client-id {} --produce {} --fetch {}",
                    self.client_id,
                    pick(dice, &QUOTAS),
                    pick(dice, &QUOTAS)
                ),
                format!("quotas delete --client-id {}", self.client_id),
            ),
        };
        let leaver = (action == Action::Decommission).then_some(broker);
        Change { apply, undo, leaver }
    }

    fn draw_setting(&self, dice: &mut Dice) -> (String, String) {
        let key = |setting: &'static str| setting.split_once('=').map_or(setting, |(key, _)| key);
        let (topic, setting) = (&self.topic, *pick(dice, &TOPIC_SETTINGS));
        if dice.below(2) == 0 && !self.fixed_settings.iter().any(|it| it == key(setting)) {
            return (
                format!("topics alter {topic} --config {setting}"),
                format!("topics alter {topic} --delete-config {}", key(setting)),
            );
        }
        let setting = *pick(dice, &BROKER_SETTINGS);
        (
            format!("config set {setting}"),
            format!("config unset {}", key(setting)),
        )
    }

    /// Also follows a refusal, because a command that timed out may have had its effect.
    async fn undo(&self, desk: &Desk, change: &Change) {
        let deadline = Instant::now() + self.patience;
        while let Err(cause) = self.ringfence(&change.undo).await {
            if cause.contains(NOTHING_TO_CANCEL) {
                break;
            }
            if Instant::now() >= deadline {
                return desk.problem(&format!("`ringfence {}` keeps failing: {cause}", change.undo));
            }
            tokio::time::sleep(UNDO_BACKOFF).await;
        }
        desk.note(format!("undone: {}", change.undo));
        if let Some((broker, command)) = change.leaver.zip(self.rejoin_command.as_ref()) {
            breaking::run(desk, "rejoin", broker, command).await;
        }
    }

    async fn ringfence(&self, arguments: &str) -> Result<(), String> {
        let mut command = Command::new(program());
        command
            .args(arguments.split(' '))
            .env("RINGFENCE_BOOTSTRAP", &self.bootstrap)
            .envs(
                self.command_config
                    .iter()
                    .map(|path| ("RINGFENCE_COMMAND_CONFIG", path)),
            )
            .stdin(Stdio::null());
        let output = spawn_blocking(move || command.output())
            .await
            .map_err(|panic| panic.to_string())?
            .map_err(|error| format!("cannot run ringfence: {error}"))?;
        if output.status.success() {
            Ok(())
        } else {
            Err(String::from_utf8_lossy(&output.stderr).trim().to_owned())
        }
    }
}

/// Fails unless the `ringfence` command can be run.
pub(super) fn check_program() -> Result<(), String> {
    let run = Command::new(program()).arg("--version").output();
    run.map(drop).map_err(|error| {
        format!("--operator needs the program `ringfence` beside this one or in PATH: {error}")
    })
}

fn program() -> PathBuf {
    let beside = std::env::current_exe().map(|own| own.with_file_name("ringfence"));
    beside.ok().filter(|it| it.exists()).unwrap_or("ringfence".into())
}

fn pick<'a, T>(dice: &mut Dice, items: &'a [T]) -> &'a T {
    &items[dice.below(items.len() as u64) as usize]
}

#[derive(Debug, Default, Serialize)]
struct Outcomes {
    accepted: u64,
    refused: u64,
}

/// The operator's actions in a history, by kind.
#[derive(Debug, Default, Serialize)]
pub(super) struct Tally(BTreeMap<String, Outcomes>);

impl Tally {
    pub(super) fn take(&mut self, event: &Event) {
        if let Event::Note { text, .. } = event
            && let Some((action, rest)) = text.strip_prefix(PREFIX).and_then(|it| it.split_once(' '))
        {
            let outcomes = self.0.entry(action.to_owned()).or_default();
            outcomes.accepted += u64::from(rest.starts_with(ACCEPTED));
            outcomes.refused += u64::from(rest.starts_with(REFUSED));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn text(&self) -> String {
        let line = |(action, Outcomes { accepted, refused }): (&String, &Outcomes)| {
            format!("operator {action}: {accepted} {ACCEPTED}, {refused} {REFUSED}\n")
        };
        self.0.iter().map(line).collect()
    }
}
