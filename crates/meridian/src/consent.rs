//! Gets the operator's consent to a change that loses something: from `--yes`, or from a question on a terminal.

use std::io::{self, IsTerminal};

use clap::builder::BoolishValueParser;

use crate::{failure::Failure, output};

/// The option of every command that may ask.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct Consent {
    /// Agree to whatever the command would ask. Without a terminal, a question ends the command with exit code 2. Also
    /// MERIDIAN_YES=1
    #[arg(long, env = "MERIDIAN_YES", hide_env = true, value_parser = BoolishValueParser::new())]
    yes: bool,
}

impl Consent {
    /// Says what the command is about to do, and blocks until the operator has agreed.
    ///
    /// # Errors
    /// Fails unless the answer is yes. Without a terminal nobody can answer, which is a usage error.
    pub(crate) fn confirm(self, effect: &str) -> Result<(), Failure> {
        if !self.yes && !(io::stdin().is_terminal() && io::stderr().is_terminal()) {
            return Err(Failure::usage(format!(
                "{effect}. There is no terminal to ask on: repeat it with --yes"
            )));
        }
        output::note(effect);
        if self.yes {
            return Ok(());
        }
        output::note("continue? [y/N]");
        let mut answer = String::new();
        io::stdin().read_line(&mut answer).map_err(Failure::running)?;
        match answer.trim().to_ascii_lowercase().as_str() {
            "y" | "yes" => Ok(()),
            _ => Err(Failure::running("nothing was changed")),
        }
    }

    /// Like [`Consent::confirm`], but waits on a thread, so that a signal still ends the command.
    pub(crate) async fn confirm_async(self, effect: String) -> Result<(), Failure> {
        tokio::task::spawn_blocking(move || self.confirm(&effect)).await.map_err(Failure::running)?
    }
}
