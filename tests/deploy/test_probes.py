"""The probes in deploy/ that are Python programs."""

import json
import re
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
import yaml

from tests.deploy.hosts import DEPLOY


def image_probe():
    text = (DEPLOY / "docker" / "Dockerfile").read_text()
    return json.loads(re.search(r"^HEALTHCHECK .*\n +CMD (.*)", text, re.MULTILINE)[1])


def orders_probe():
    patch = yaml.safe_load((DEPLOY / "orders" / "statefulset.yaml").read_text())
    return patch["spec"]["template"]["spec"]["containers"][0]["readinessProbe"]["exec"]["command"]


@pytest.mark.parametrize("probe", [image_probe, orders_probe])
@pytest.mark.parametrize(("status", "exit_code"), [(200, 0), (503, 1)])
def test_probe_reports_the_node_and_ignores_a_proxy(probe, status, exit_code):
    paths = []

    class Node(BaseHTTPRequestHandler):
        def do_GET(self):
            paths.append(self.path)
            self.send_response(status)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Node) as server:
        address = f"http://127.0.0.1:{server.server_port}"
        program = re.sub(r"http://127\.0\.0\.1:\d+", address, probe()[-1])
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            command = [sys.executable, "-S", "-c", program]
            done = subprocess.run(command, env={"HTTP_PROXY": address}, check=False)
        finally:
            server.shutdown()
    assert done.returncode == exit_code
    assert paths[0] == "/readyz", "a proxy is asked for a whole URL"
    assert all(path.startswith("/") for path in paths)
