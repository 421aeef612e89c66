//! Derives the shards' settings, users, ACLs and quotas from the mirror of the registry. A single node has one too.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use crate::metadata::MetadataStore;
use crate::security::SecurityState;
use crate::security::registry::Mirror;
use crate::settings::live::LiveSettings;

/// Requests that change the registry are planned on it.
pub type SharedMirror = Rc<RefCell<Mirror>>;

/// What has changed for the shards.
#[derive(Debug, Default)]
pub struct Published {
    pub security: Option<Arc<SecurityState>>,
    pub settings: Option<Arc<LiveSettings>>,
}

#[derive(Debug)]
pub struct Publisher {
    mirror: SharedMirror,
    security: Arc<SecurityState>,
    settings: Arc<LiveSettings>,
}

impl Publisher {
    pub fn new(mirror: Mirror, settings: Arc<LiveSettings>) -> Publisher {
        Publisher {
            mirror: Rc::new(RefCell::new(mirror)),
            security: Arc::default(),
            settings,
        }
    }

    pub fn mirror(&self) -> &SharedMirror {
        &self.mirror
    }

    pub fn settings(&self) -> &Arc<LiveSettings> {
        &self.settings
    }

    /// The broker's file was read again.
    pub fn on_reloaded(&mut self, settings: Arc<LiveSettings>) {
        self.settings = settings;
    }

    /// Saves the mirror, and returns its changes since the last call. A damaged one changes nothing.
    pub fn publish(&mut self, store: &mut impl MetadataStore) -> Published {
        let mut mirror = self.mirror.borrow_mut();
        mirror.save(store);
        let Some(state) = mirror.state().ok().filter(|it| !Arc::ptr_eq(it, &self.security)) else {
            return Published::default();
        };
        self.security = Arc::clone(state);
        let stored = state.settings();
        let settings = (self.settings.stored() != stored).then(|| {
            tracing::info!(?stored, "applying stored settings");
            self.settings = Arc::new(self.settings.with_stored(stored.clone()));
            Arc::clone(&self.settings)
        });
        Published {
            security: Some(Arc::clone(state)),
            settings,
        }
    }
}
