"""Tests the errors for invalid values."""

import pytest

from support import AUTH, MONITORING, MUTUAL_TLS, ONE_PORT, S3, SECRET_TLS, merged, error_of

JWT = {"auth": {"token": {"type": "jwt"}}}


def client(**values):
    return {"tls": {"client": values}}


@pytest.mark.parametrize("values, words", [
    # Errors of values.schema.json.
    ({"replicaCount": 2}, "at '/replicaCount': value must be one of 1, 3, 5"),
    ({"replicaCount": "1"}, "at '/replicaCount': value must be one of 1, 3, 5"),
    ({"replicas": 1}, "additional properties 'replicas' not allowed"),
    ({"config": {"quota": 1}}, "at '/config': additional properties 'quota' not allowed"),
    ({"config": {"quotaBackendBytes": "8GB"}}, "at '/config/quotaBackendBytes': got string, want integer"),
    ({"config": {"logLevel": "loud"}}, "at '/config/logLevel': value must be one of 'debug', 'info', 'warn', 'error'"),
    ({"config": {"autoCompaction": {"mode": "revision", "retention": "1h"}}}, "at '/config/autoCompaction/retention': '1h' does not match pattern"),
    ({"config": {"extraArgs": ["cors=*"]}}, "at '/config/extraArgs/0': 'cors=*' does not match pattern '^--[a-z]'"),
    ({"config": {"settings": {"Bad_Name": "x"}}}, "invalid propertyName 'Bad_Name'"),
    ({"config": {"settings": {"cors": {"a": 1}}}}, "at '/config/settings/cors': "),
    ({"config": {"settings": {"data-dir": "/x"}}}, "config.settings has data-dir, which the chart sets itself"),
    ({"config": {"settings": {"log-level": "debug"}}}, "config.settings has log-level, which has a separate value in config"),
    ({"service": {"port": 0}}, "at '/service/port': minimum: got 0, want 1"),
    ({"service": {"type": "ExternalName"}}, "at '/service/type': value must be one of"),
    ({"pdb": {"maxUnavailable": 2}}, "at '/pdb/maxUnavailable': maximum: got 2, want 1"),
    ({"persistence": {"size": "big"}}, "at '/persistence/size': 'big' does not match pattern"),
    ({"persistence": {"accessModes": []}}, "at '/persistence/accessModes': minItems: got 0, want 1"),
    ({"backup": {"keep": 0}}, "at '/backup/keep': minimum: got 0, want 1"),
    ({"backup": {"schedule": "daily"}}, "at '/backup/schedule': 'daily' does not match pattern"),
    ({"image": {"digest": "latest"}}, "at '/image/digest': 'latest' does not match pattern"),
    # Invalid combinations.
    ({"tls": {"peer": {"certManager": {"enabled": True}}}}, "needs tls.peer.certManager.issuerRef.name"),
    ({"tls": {"peer": {"existingSecret": "s", "certManager": {"enabled": True}}}}, "tls.peer.certManager.enabled are both set"),
    ({"ingress": {"enabled": True}}, "needs ingress.host"),
    ({"httpRoute": {"enabled": True}}, "needs a gateway in httpRoute.parentRefs"),
    (merged(S3, {"backup": {"existingClaim": "c"}}), "backup.existingClaim are both set"),
    ({"restore": {"file": "a.db"}}, "the chart cannot look for existing volumes"),
    ({"restore": {"file": "a.db"}, "persistence": {"enabled": False}}, "restore.file needs persistence.enabled"),
    ({"config": {"drainTimeoutSeconds": 60}}, "a member would be killed while it waits for its clients. Make the first longer."),
    (client(enabled=True), "set tls.client.existingSecret, or tls.client.certManager.enabled"),
    (client(enabled=True, certManager={"enabled": True}), "needs tls.client.certManager.issuerRef.name"),
    (merged(SECRET_TLS, client(certManager={"enabled": True, "issuerRef": {"name": "i"}})), "the certificate comes from one of them"),
    (client(existingSecret="s"), "clients would be served without TLS"),
    (client(clientCertAuth=True), "clients would be served without TLS"),
    (merged(SECRET_TLS, client(clientCertAuth=True)), "clientCertAuth needs tls.client.jobsSecret"),
    (merged(MUTUAL_TLS, MONITORING, ONE_PORT), "needs metrics.ownPort.enabled"),
    (merged(AUTH, {"auth": {"existingSecret": "s"}}), "the password comes from one of them"),
    ({"auth": {"rootPassword": "p"}}, "everybody could write"),
    (JWT, "set auth.token.jwt.existingSecret"),
    ({"metrics": {"ownPort": {"port": 2380}}}, "metrics.ownPort.port is 2380"),
    ({"service": {"nodePort": 30000}}, "Set service.type to NodePort or LoadBalancer"),
])
def test_invalid_values_fail_with_an_explanation(values, words):
    error = error_of(values)
    assert error is not None and words in error, error
