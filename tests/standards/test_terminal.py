"""The prompt for a password on a terminal."""

import contextlib
import os
import pty
import subprocess
import termios
import time


def full_pipe():
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    with contextlib.suppress(BlockingIOError):
        while True:
            os.write(writer, b".")
    os.set_blocking(writer, True)
    return reader, writer


def test_the_echo_is_off_before_the_prompt_appears(member, stack):
    # The full pipe holds the program at its prompt.
    (ours, terminal), (reader, errors) = pty.openpty(), full_pipe()
    for descriptor in (ours, terminal, reader, errors):
        stack.callback(os.close, descriptor)
    command = [os.environ["REVGATE"], "get", "key", "--user=alice", f"--endpoint={member.url}"]
    program = stack.enter_context(subprocess.Popen(command, stdin=terminal, stderr=errors))
    stack.callback(program.kill)
    deadline = time.monotonic() + 60
    while termios.tcgetattr(terminal)[3] & termios.ECHO:
        assert program.poll() is None and time.monotonic() < deadline, "the echo stays on"
        time.sleep(0.01)
    shown = b""
    while not shown.endswith(b"Password of alice: "):
        shown += os.read(reader, 65536)
