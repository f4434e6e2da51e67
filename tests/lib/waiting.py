"""Polling with a deadline."""

import time


def wait_until(probe, what, seconds, pause=0.5, accept=bool, retry_on=()):
    """Returns the first result of `probe` that `accept` is true for.

    After `seconds` it raises the error of the last call, which is one of `retry_on`, or else an AssertionError.
    """
    deadline = time.monotonic() + seconds
    while True:
        try:
            result = probe()
        except retry_on:
            if time.monotonic() > deadline:
                raise
        else:
            if accept(result):
                return result
            assert time.monotonic() < deadline, f"not within {seconds} s: {what} (last result: {result})"
        time.sleep(pause)
