"""An authority of the tests, and certificates for the loopback address."""

from kit.launcher import HOST, openssl

NEW_CERTIFICATE = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2".split()


class Authority:
    def __init__(self, directory):
        self.directory = directory
        self.file, self._key = self._create("authority")

    def issue(self, name, address=HOST):
        """Returns the files of a certificate for servers and clients, and of its key."""
        extensions = ["-addext", "basicConstraints=CA:FALSE", "-addext", f"subjectAltName=IP:{address}"]
        return self._create(name, "-CA", self.file, "-CAkey", self._key, *extensions)

    def _create(self, name, *options):
        certificate, key = (str(self.directory / f"{name}.{extension}") for extension in ("crt", "key"))
        openssl(*NEW_CERTIFICATE, "-subj", f"/CN={name}", "-out", certificate, "-keyout", key, *options)
        return certificate, key
