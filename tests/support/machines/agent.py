"""Runs inside a guest, and executes one shell command for each connection.

The request is the command as one line of JSON. The response is a line with the process ID, the command's output, and
STATUS_MARK followed by the exit status.
"""

import json
import socket
import subprocess
import threading

PORT = 7000
READY_TEXT = "the agent is listening"
STATUS_MARK = "\0"


def _execute(connection: socket.socket) -> None:
    with connection, connection.makefile() as request:
        command = ("sh", "-ec", f"echo $$\n{json.loads(request.readline())}")
        status = subprocess.call(command, stdin=subprocess.DEVNULL, stdout=connection, stderr=connection)
        connection.sendall(f"{STATUS_MARK}{status}\n".encode())
        connection.shutdown(socket.SHUT_WR)  # a daemon may have inherited the socket


if __name__ == "__main__":
    with socket.create_server(("", PORT)) as listener:
        print(READY_TEXT, flush=True)
        while True:
            threading.Thread(target=_execute, args=(listener.accept()[0],)).start()
