"""Checks a program of examples/append against the server in REVGATE_ENDPOINT: append.py COMMAND...

A proxy lets another client write between the program's read and its write, once for a missing key and once for an
existing one.
"""

import os
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

from kit.client import send

SERVER = os.environ["REVGATE_ENDPOINT"]
NOTES = f"{SERVER}/kv/notes"
rival_values = [b"one\ntwo\n", b"one\n"]


class Proxy(BaseHTTPRequestHandler):
    def do_GET(self):
        if self.command == "PUT" and rival_values:
            send(NOTES, "PUT", rival_values.pop()).read()
        body = self.rfile.read(int(self.headers["Content-Length"] or 0))
        condition = {name: value for name, value in self.headers.items() if name.lower() == "if-match"}
        response = send(SERVER + self.path, self.command, body or None, condition)
        self.send_response(response.status)
        self.send_header("ETag", response.headers["ETag"] or "")
        self.end_headers()
        self.wfile.write(response.read())

    do_PUT = do_GET


send(NOTES, "DELETE").read()
with HTTPServer(("127.0.0.1", 0), Proxy) as proxy:
    threading.Thread(target=proxy.serve_forever, daemon=True).start()
    environment = {**os.environ, "REVGATE_ENDPOINT": f"http://127.0.0.1:{proxy.server_port}"}
    printed = subprocess.check_output([*sys.argv[1:], "three"], env=environment, timeout=300)
stored = send(NOTES).read()
assert printed == stored == b"one\ntwo\nthree\n", (printed, stored)
