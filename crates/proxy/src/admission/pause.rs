//! The state of `CLIENT PAUSE`, which suspends the commands of this process's clients.

use std::sync::atomic::{AtomicBool, Ordering};

use meridian_command::{Command, EngineCommand, Flags};
use meridian_rt::clock::Instant;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The active pause, if any.
#[derive(Debug, Default)]
pub(crate) struct ClientPause {
    on: AtomicBool,
    window: Mutex<Option<PauseWindow>>,
    ended: Notify,
}

#[derive(Clone, Copy, Debug)]
struct PauseWindow {
    until: Instant,
    /// Reads are paused as well as writes.
    all: bool,
}

impl ClientPause {
    /// Starts a pause. An active pause can only become longer or stricter.
    pub(crate) fn begin(&self, until: Instant, all: bool) {
        let mut window = self.window.lock();
        let before = window.filter(|window| window.until > Instant::now());
        *window = Some(match before {
            Some(before) => PauseWindow { until: before.until.max(until), all: before.all || all },
            None => PauseWindow { until, all },
        });
        self.on.store(true, Ordering::Release);
    }

    /// Whether a pause lasts beyond `now`.
    pub(crate) fn lasts(&self, now: Instant) -> bool {
        self.window.lock().is_some_and(|window| window.until > now)
    }

    pub(crate) fn end(&self) {
        *self.window.lock() = None;
        self.on.store(false, Ordering::Release);
        self.ended.notify_waiters();
    }

    /// Cheap check for a pause. It may still return `true` after the pause has expired.
    pub(crate) fn is_on(&self) -> bool {
        self.on.load(Ordering::Acquire)
    }

    fn window(&self) -> Option<PauseWindow> {
        let mut window = self.window.lock();
        if window.is_some_and(|window| window.until <= Instant::now()) {
            *window = None;
            self.on.store(false, Ordering::Release);
        }
        *window
    }

    /// Whether a command has to wait.
    pub(crate) fn holds(&self, command: Command) -> bool {
        // These commands go through the Raft log but change no key.
        let learns =
            matches!(command, Command::Engine(EngineCommand::ScriptLoad | EngineCommand::ScriptFlush));
        let spec = command.spec();
        // `MAY_REPLICATE` covers PUBLISH and PFCOUNT, which Redis would propagate to its replicas.
        let writes = spec.is_write() && !learns || spec.flags.contains(Flags::MAY_REPLICATE);
        self.window().is_some_and(|window| window.all || writes)
    }

    /// Whether reads have to wait too.
    pub(crate) fn holds_all(&self) -> bool {
        self.window().is_some_and(|window| window.all)
    }

    /// Waits until the pause no longer applies to `command`.
    pub(crate) async fn over(&self, command: Command) {
        loop {
            let ended = self.ended.notified();
            tokio::pin!(ended);
            ended.as_mut().enable();
            if !self.holds(command) {
                return;
            }
            let Some(window) = self.window() else { return };
            tokio::select! {
                () = ended => {}
                () = tokio::time::sleep_until(window.until) => {}
            }
        }
    }
}
