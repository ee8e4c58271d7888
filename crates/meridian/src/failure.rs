//! Why the program fails.

use std::{fmt, process::ExitCode};

/// One line for the user, and the exit code.
#[derive(Debug)]
pub(crate) struct Failure {
    line: String,
    kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Usage,
    Running,
    /// The cluster cannot reach the desired state by itself.
    Blocked,
    /// There is somebody, but no TLS with them, or nothing without.
    NoTls,
}

impl Failure {
    /// The way in which it was called keeps it from starting.
    pub(crate) fn usage(line: impl fmt::Display) -> Failure {
        Failure { line: one_line(&line), kind: Kind::Usage }
    }

    /// It failed after it had started.
    pub(crate) fn running(line: impl fmt::Display) -> Failure {
        Failure { line: one_line(&line), kind: Kind::Running }
    }

    /// The cluster cannot reach the desired state without an operator.
    pub(crate) fn blocked(line: impl fmt::Display) -> Failure {
        Failure { line: one_line(&line), kind: Kind::Blocked }
    }

    /// Somebody is there who cannot be spoken to, as one side has TLS and the other has none, or does not accept it.
    pub(crate) fn no_tls(line: impl fmt::Display) -> Failure {
        Failure { line: one_line(&line), kind: Kind::NoTls }
    }

    pub(crate) fn is_no_tls(&self) -> bool {
        self.kind == Kind::NoTls
    }

    /// The same, with what may help.
    pub(crate) fn with_advice(mut self, advice: &str) -> Failure {
        self.line += "; ";
        self.line += advice;
        self
    }

    pub(crate) fn code(&self) -> ExitCode {
        match self.kind {
            Kind::Usage => ExitCode::from(2),
            Kind::Blocked => ExitCode::from(3),
            Kind::Running | Kind::NoTls => ExitCode::from(1),
        }
    }
}

fn one_line(text: &impl fmt::Display) -> String {
    let text = text.to_string();
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.line)
    }
}
