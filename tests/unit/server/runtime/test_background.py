import threading

from server.runtime.background import start_in_thread


def test_work_finishes_quietly_after_its_waiter_was_cancelled():
    may_finish = threading.Event()
    future = start_in_thread(may_finish.wait)
    future.cancel()  # `asyncio.wrap_future` passes a task's cancellation on
    may_finish.set()
    assert future.result(timeout=60) is True
