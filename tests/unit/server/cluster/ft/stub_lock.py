"""A stub store lock, and stub threads that finish immediately or when the test releases them."""

from concurrent.futures import Future


class StubLock:
    """Implements `server.storage.lock.StoreLock`. `answer` is True, False, or an exception to raise."""

    expires = False

    def __init__(self, answer=False, store_id=None):
        self.answer = answer
        self.renewal = None
        self.blocked = False
        self.data = store_id
        self.tries = 0
        self.releases = 0

    def acquire(self):
        self.tries += 1
        if isinstance(self.answer, Exception):
            raise self.answer
        return self.answer

    def renew(self):
        if self.renewal is not None:
            raise self.renewal

    def is_blocked(self):
        if isinstance(self.blocked, Exception):
            raise self.blocked
        return self.blocked

    def release(self):
        self.releases += 1

    def store_id(self):
        return self.data


class Threads:
    """Replaces `server.runtime.background.start_in_thread`."""

    def __init__(self):
        self.hangs = False
        self.waiting = []

    def begin(self, work):
        """Run the work immediately, unless threads are set to hang."""
        future = Future()
        self.waiting.append((future, work))
        if not self.hangs:
            self.go_on()
        return future

    def go_on(self):
        """Run the work of the hung threads."""
        waiting, self.waiting = self.waiting, []
        for future, work in waiting:
            try:
                future.set_result(work())
            except Exception as error:  # noqa: BLE001  raised where the result is wanted
                future.set_exception(error)
