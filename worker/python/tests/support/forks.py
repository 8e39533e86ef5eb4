"""Runs functions in forked processes."""

import os
import signal
import sys
import traceback

import convoy_native
import pytest

# Ends a process that hangs. It is far above the time of any test.
TIMEOUT_S = 600


def fork(function):
    """Starts `function` in a child that ends with its result as the exit code. Returns its pid."""
    parent = os.getpid()
    flush()
    if pid := os.fork():
        return pid
    code = 1
    try:
        convoy_native.die_with_parent(parent)
        signal.alarm(TIMEOUT_S)
        code = function() or 0
    except BaseException:  # noqa: BLE001 - the child must not return into pytest
        traceback.print_exc()
    finally:
        exit_now(code)


def wait_for(pid):
    """Returns the exit code, or the negative number of the signal that ended the process."""
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


def exit_now(code):
    flush()
    os._exit(code)


def flush():
    sys.stdout.flush()
    sys.stderr.flush()


def run_in_fork(test, **arguments):
    """Fails unless `test` returns. pytest shows the traceback among the captured output."""

    def run():
        test(**arguments)

    if code := wait_for(fork(run)):
        pytest.fail(f"the test's process ended with {code}; see its output", pytrace=False)
