"""Waits for conditions, and carries the failures of background threads to the thread that waits."""

import threading
import time
from collections.abc import Callable

POLL_SECONDS = 0.2
TIMEOUT_SECONDS = 180
_LONGEST_PAUSE_SECONDS = 5

_failures: list[BaseException | None] = []
threading.excepthook = lambda failure: _failures.append(failure.exc_value)


def spawn(work: Callable[[], None]) -> threading.Thread:
    """Runs `work` in a thread. If it fails, so does the next `wait_until`."""
    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    return thread


def pause_after(started: float, shortest: float) -> float:
    """The pause after a check that began at `started`. It grows on a busy machine, to leave the CPU to the nodes."""
    return min(max(shortest, 3 * (time.monotonic() - started)), _LONGEST_PAUSE_SECONDS)


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        started = time.monotonic()
        is_met = condition()
        if _failures:
            raise RuntimeError("a background thread has failed") from _failures[0]
        if is_met:
            return
        if time.monotonic() > deadline:
            raise TimeoutError(f"not within {TIMEOUT_SECONDS} s: {what}")
        time.sleep(pause_after(started, POLL_SECONDS))
