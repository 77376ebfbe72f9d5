"""Violations of promises, and waiting for conditions."""

import math
import threading
import time

# Seconds after which a wait fails. This is far above what any step needs, so that a busy machine
# raises no false alarm. `--patience` changes it. It must exceed the mirror's transaction timeout of
# 60 s, for which a lost card's open transaction can hide later records at the centre.
patience = 90


class Broken(Exception):
    """A violated promise. A checker may omit `promise`, which then is the checker's own."""

    def __init__(self, message, promise=None):
        super().__init__(message)
        self.promise = promise


class NotYet(Broken):
    """A difference that is a violation only if it persists."""


def eventually(attempt, promise=None, seconds_max=math.inf):
    """Returns the result of `attempt()`, which is repeated while it raises `NotYet`."""
    seconds = min(patience, seconds_max)
    deadline = time.monotonic() + seconds
    pause = 0.01
    while True:
        try:
            return attempt()
        except NotYet as difference:
            if time.monotonic() > deadline:
                message = f"after {seconds} s: {difference}"
                raise Broken(message, difference.promise or promise) from None
        time.sleep(pause)
        pause = min(pause * 1.5, 0.3)


def wait_until(condition, otherwise, promise=None):
    """Returns the first true result of `condition()`; `otherwise` describes a timeout."""

    def attempt():
        if result := condition():
            return result
        raise NotYet(otherwise)

    return eventually(attempt, promise)


class Background(threading.Thread):
    """Runs a function during a `with` block, whose end waits for it and raises its exception."""

    def __init__(self, function):
        super().__init__(daemon=True)
        self._function = function
        self._error = None

    def run(self):
        try:
            self._function()
        except Exception as error:
            self._error = error

    def __enter__(self):
        self.start()

    def __exit__(self, kind, error, traceback):
        if error is None:
            self.join()
            if self._error:
                raise self._error
