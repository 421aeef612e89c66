//! What a running mirror tells its operator. A lasting trouble is printed once, and so is its end.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime};

use indicatif::ProgressBar;

use crate::cli::output::{escaped, progress_bar};

/// A trouble counts as the cause of a gap once it has lasted this long.
const PATIENCE: Duration = Duration::from_secs(3);

#[derive(Clone)]
pub(super) struct Log {
    line: ProgressBar,
    /// By what is affected, each with when it began.
    troubles: Rc<RefCell<BTreeMap<String, (Instant, String)>>>,
}

impl Log {
    pub(super) fn new() -> Log {
        Log {
            line: progress_bar(0, "{wide_msg}"),
            troubles: Rc::default(),
        }
    }

    pub(super) fn tell(&self, text: &str) {
        let time = humantime::format_rfc3339_seconds(SystemTime::now());
        self.line
            .suspend(|| eprintln!("{time} {}", escaped(text.as_bytes())));
    }

    /// Only on a terminal.
    pub(super) fn show_progress(&self, text: String) {
        self.line.set_message(text);
    }

    /// Takes the result of another attempt at `what`.
    pub(super) fn note<T>(&self, what: &str, result: Result<T, impl Display>) -> Option<T> {
        let mut troubles = self.troubles.borrow_mut();
        match &result {
            Ok(_) if troubles.remove(what).is_some() => self.tell(&format!("{what}: works again")),
            Err(error)
                if troubles
                    .get(what)
                    .is_none_or(|(_, last)| *last != error.to_string()) =>
            {
                let began = troubles.get(what).map_or_else(Instant::now, |(began, _)| *began);
                troubles.insert(what.to_owned(), (began, error.to_string()));
                self.tell(&format!("{what}: {error}"));
            }
            _ => {}
        }
        result.ok()
    }

    /// It no longer exists.
    pub(super) fn forget(&self, what: &str) {
        self.troubles.borrow_mut().remove(what);
    }

    pub(super) fn is_well(&self, what: &str) -> bool {
        !self.troubles.borrow().contains_key(what)
    }

    pub(super) fn lasting(&self, what: &str) -> Option<String> {
        let troubles = self.troubles.borrow();
        let (began, error) = troubles.get(what)?;
        (began.elapsed() >= PATIENCE).then(|| error.clone())
    }

    pub(super) fn troubles(&self) -> usize {
        self.troubles.borrow().len()
    }
}
