"""Creates keys and certificates with openssl."""

import dataclasses
import pathlib
import shutil

from kit.launcher import openssl

# Commands that print a key in PKCS #1, PKCS #8 and SEC 1.
RSA_PKCS1 = ["genrsa", "-traditional", "2048"]
RSA_PKCS8 = ["genrsa", "2048"]
EC_SEC1 = ["ecparam", "-name", "prime256v1", "-genkey", "-noout"]


@dataclasses.dataclass
class Identity:
    certificate: pathlib.Path
    key: pathlib.Path

    def install(self, certificate, key=None):
        certificate.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(self.certificate, certificate)
        if key:
            shutil.copy(self.key, key)


def create(path, name, key_command, extensions, issuer=None):
    """Creates PATH.crt and PATH.key. Without an issuer, the certificate is self-signed."""
    made = Identity(path.with_suffix(".crt"), path.with_suffix(".key"))
    path.parent.mkdir(parents=True, exist_ok=True)
    made.key.write_bytes(openssl(*key_command))
    request = openssl("req", "-new", "-key", made.key, "-subj", f"/CN={name}")
    options = ["-CA", issuer.certificate, "-CAkey", issuer.key] if issuer else ["-key", made.key]
    if extensions:
        path.with_suffix(".cnf").write_text("\n".join(extensions))
        options += ["-extfile", path.with_suffix(".cnf")]
    made.certificate.write_bytes(openssl("x509", "-req", "-days", "2", *options, data=request))
    return made


def names_of(*hosts):
    """Returns the extension with the names and addresses of these hosts, and with those of the loopback interface."""
    names = [f"DNS:{host.name},IP:{host.address}" for host in hosts]
    return "subjectAltName=" + ",".join(["DNS:localhost", *names, "IP:127.0.0.1", "IP:::1"])
