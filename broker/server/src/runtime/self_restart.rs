//! What startup does differently in a process that fault scenarios may replace, or that has replaced another.

use std::net::{SocketAddr, TcpListener};
use std::sync::mpsc::Sender;
use std::time::Duration;
use std::{io, thread};

use ringfence_core::faults::plan::Plan;
use ringfence_core::settings::{Config, MetadataChoice};

use super::ports::{Binder, listen};
use super::{ServeError, ThreadEvent};
use crate::scenarios::{Restart, ScenarioSetup};

/// A broker that a scenario took down refuses all connections for this long, from which the controller learns of its end.
const FAILOVER_PAUSE: Duration = Duration::from_millis(700);

pub(super) struct SelfRestart {
    is_allowed: bool,
    inherited: Option<Restart>,
    /// A duplicate of the admin listener, for the next process.
    admin: Option<TcpListener>,
}

impl SelfRestart {
    pub(super) fn new(is_allowed: bool) -> SelfRestart {
        SelfRestart {
            is_allowed,
            inherited: Restart::inherited().filter(|_| is_allowed),
            admin: None,
        }
    }

    pub(super) fn is_down(&self) -> bool {
        self.inherited.as_ref().is_some_and(|it| it.is_down)
    }

    pub(super) fn power_cuts(&self) -> u32 {
        self.inherited.as_ref().map_or(0, |it| it.power_cuts)
    }

    /// The plan of the command line applies to the first process only.
    pub(super) fn plan(&self, given: Plan) -> Plan {
        if self.inherited.is_some() { Plan::default() } else { given }
    }

    pub(super) fn let_cluster_fail_over(&self, config: &Config) {
        if self.is_down() && matches!(config.metadata, MetadataChoice::Etcd(_)) {
            thread::sleep(FAILOVER_PAUSE);
        }
    }

    pub(super) fn binder(&self) -> Binder {
        Binder::new(
            self.inherited
                .as_ref()
                .map_or_else(Vec::new, |it| it.ports.clone()),
        )
    }

    pub(super) fn admin_listener(&mut self, address: SocketAddr) -> Result<TcpListener, ServeError> {
        let failed = |source| ServeError::Listen { address, source };
        let listener = match self.inherited {
            Some(_) => Restart::inherited_listener().map_err(failed)?,
            None => listen(address)?,
        };
        if self.is_allowed {
            self.admin = Some(listener.try_clone().map_err(failed)?);
        }
        Ok(listener)
    }

    pub(super) fn scenario_setup(
        &self,
        to_main: &Sender<ThreadEvent>,
        is_disposable: bool,
        drives: u16,
    ) -> ScenarioSetup {
        let to_main = to_main.clone();
        // Sending fails only when the process is exiting anyway.
        let restart = move |next| _ = to_main.send(ThreadEvent::Restart(next));
        ScenarioSetup {
            inherited: self.inherited.clone(),
            restart: self.is_allowed.then(|| Box::new(restart) as _),
            is_disposable,
            drives,
        }
    }

    /// Replaces the process, or returns why that failed.
    pub(super) fn exec(self, next: Restart, binder: &Binder) -> ServeError {
        let source = match (binder.pass_on(), self.admin) {
            (Ok(ports), Some(admin)) => next.exec(ports, admin),
            (Err(error), _) => error,
            (_, None) => io::ErrorKind::Unsupported.into(),
        };
        ServeError::Io {
            what: "restarting",
            source,
        }
    }
}
