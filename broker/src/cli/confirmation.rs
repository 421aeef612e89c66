//! The question before a command deletes records. Scripts are never asked.

use std::io::{IsTerminal, stderr, stdin};

use clap::Args;

use super::output::CliError;

#[derive(Debug, Args)]
pub(super) struct Confirmation {
    /// Do not ask before deleting records. Only a terminal is ever asked
    #[arg(long, short = 'y')]
    yes: bool,
}

impl Confirmation {
    pub(super) fn is_given(&self) -> bool {
        self.yes
    }

    pub(super) fn is_needed(&self, as_json: bool) -> bool {
        !self.yes && !as_json && stdin().is_terminal() && stderr().is_terminal()
    }
}

/// Fails unless the user agrees.
pub(super) fn ask(question: &str) -> Result<(), CliError> {
    eprint!("{question} [y/N] ");
    let mut answer = String::new();
    if stdin().read_line(&mut answer).is_ok() && matches!(&*answer.trim().to_lowercase(), "y" | "yes") {
        Ok(())
    } else {
        Err(CliError::failed("nothing was changed; answer y, or pass --yes"))
    }
}
