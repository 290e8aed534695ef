"""TLS with the certificates of the manual, and of its earlier editions."""

import contextlib
import re
import ssl
import subprocess

import pytest
from faults import refused
from kit.client import fetch
from kit.launcher import Member
from revgate import Client
from servers import REVGATE, ROOT


@pytest.mark.parametrize("has_key_usage", [True, False])
def test_a_refused_certificate_is_named_and_a_valid_one_works(stack, tmp_path, has_key_usage):
    manual = (ROOT / "docs/tls.md").read_text().replace("\\\n", "")
    commands = " && ".join(re.findall("^openssl req.*", manual, re.MULTILINE)[:3])
    if not has_key_usage:
        commands = re.sub('-addext "keyUsage[^"]*"', "", commands)
    subprocess.run(commands, shell=True, cwd=tmp_path, check=True, capture_output=True)
    ca = tmp_path / "ca.crt"
    context = ssl.create_default_context(cafile=ca)
    context.load_cert_chain(tmp_path / "client.crt", tmp_path / "client.key")
    context.verify_flags = ssl.VERIFY_X509_STRICT if has_key_usage else ssl.VERIFY_DEFAULT
    files = [f"--cert-file={tmp_path}/server.crt", f"--key-file={tmp_path}/server.key", f"--trusted-ca-file={ca}"]
    member = stack.enter_context(contextlib.closing(Member([REVGATE, "serve", *files], tmp_path / "m", "https")))
    member.start().wait_ready(lambda: fetch(f"{member.url}/readyz", context=context))
    assert Client(member.url, tls=context).add("n") == 1
    for tls, cause in (ca, "refuses the certificate of this client"), (None, "certificate verify failed"):
        with refused("unreachable") as caught:
            Client(member.url, tls=tls, timeout=2).add("n")
        assert cause in caught.value.detail
