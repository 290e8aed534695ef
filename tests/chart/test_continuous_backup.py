"""Tests the values for the continuous backup, and for a restore from it. S3 is MinIO on loopback."""

import contextlib
import datetime
import shutil
import subprocess

import kubernetes_validate
import pytest
from kit.client import Client, b64, unb64
from support import (
    FULLNAME,
    REVGATE,
    S3,
    WAIT_SECONDS_MAX,
    Pod,
    Process,
    chart_without_lookup,
    cluster,
    environment,
    error_of,
    find,
    free_port,
    make_certificates,
    merged,
    notes,
    objects,
    pods,
    settings,
)

URL = "s3://backups/kv"
FILE_URL = "file:///backup/kv"
RESTORE_JOB = f"{FULLNAME}-restore"
# A key pair for these tests only.
IDENTITY = "AGE-SECRET-KEY-17ZAN6974P3MK2624SG3HEADPXGUXE0N5F9JK70FFD4RN4AG449MQ3R37PH"
RECIPIENT = "age15g7je2mt36wx84792nk0kvt0k45emnv3svx7uqra395a4tvtzudqs0y9gn"
ACCESS_KEY = {"AWS_ACCESS_KEY_ID": "chart", "AWS_SECRET_ACCESS_KEY": "chart-secret"}
ROLE = {"serviceAccount": {"annotations": {"eks.amazonaws.com/role-arn": "arn:aws:iam::111122223333:role/backups"}}}
CREDENTIALS_FILE = {"extraEnv": [{"name": "AWS_SHARED_CREDENTIALS_FILE", "value": "/etc/aws/credentials"}]}
NETWORK = [{"ipBlock": {"cidr": "192.0.2.0/24"}}]


def continuous(**values):
    return {"continuousBackup": values}


def bucket(**values):
    return continuous(url=URL, s3=values)


def restore(**values):
    return {"restore": values}


BUCKET = bucket(existingSecret="key")
VOLUME = continuous(url=FILE_URL, existingClaim="shared")


@pytest.fixture(scope="module")
def offline_chart(tmp_path_factory):
    return chart_without_lookup(tmp_path_factory.mktemp("offline"))


@pytest.mark.parametrize("values, words", [
    (continuous(url="backups/kv"), "at '/continuousBackup/url': 'backups/kv' does not match pattern"),
    (merged(BUCKET, continuous(retention="week")), "at '/continuousBackup/retention'"),
    (merged(BUCKET, continuous(recipients=[IDENTITY])), "at '/continuousBackup/recipients/0'"),
    (merged(BUCKET, bucket(endpoint="s3.example.com")), "at '/continuousBackup/s3/endpoint'"),
    ({"config": {"settings": {"backup-url": URL}}}, "backup-url, which has a separate value in continuousBackup"),
    (continuous(retention="30d"), "continuousBackup.retention is set, but continuousBackup.url is empty"),
    (continuous(recipients=[RECIPIENT]), "continuousBackup.recipients is set, but continuousBackup.url is empty"),
    (continuous(s3={"existingSecret": "key"}), "continuousBackup.s3.existingSecret is set, but neither"),
    (merged(VOLUME, continuous(s3={"region": "eu-west-1"})), "continuousBackup.s3.region is set, but neither"),
    (merged(BUCKET, continuous(existingClaim="shared")), "continuousBackup.existingClaim is set, but neither"),
    (continuous(url=FILE_URL), "needs a volume in continuousBackup.existingClaim"),
    (merged(VOLUME, continuous(url="file:///data/kv")), "Use file:///backup/NAME"),
    (bucket(), "continuousBackup.url needs credentials"),
    (merged(BUCKET, bucket(metadataService=True)), "the credentials come from one of them"),
    (merged(BUCKET, bucket(endpoint="http://minio", caSecret="ca")), "endpoint uses no TLS"),
    (merged(BUCKET, bucket(egressTo=NETWORK), {"networkPolicy": {"enabled": False}}), "needs networkPolicy.enabled"),
    (restore(file="a.db", at="-10m"), "restore.at needs the URL of a continuous backup"),
    (merged(CREDENTIALS_FILE, restore(url=URL)), "restore.url needs credentials"),
    (merged(BUCKET, restore(url=FILE_URL)), "restore.url begins with file://, which needs a volume"),
    (merged(BUCKET, restore(url=URL, file="a.db")), "restore.file and restore.url are both set"),
    (merged(BUCKET, restore(url=URL, at="-10m", revision=5)), "restore.at and restore.revision are both set"),
    (merged(BUCKET, restore(url=URL, bumpRevision=5)), "restore.bumpRevision cannot set the size of the jump"),
    (merged(BUCKET, restore(url=URL), {"persistence": {"enabled": False}}), "restore.url needs persistence.enabled"),
])
def test_invalid_values_fail_with_an_explanation(offline_chart, values, words):
    assert words in (error_of(values, chart=offline_chart) or "")


def test_refuses_a_restore_that_could_overwrite_a_volume():
    assert "restore.url is set, but the chart cannot look for existing volumes" in error_of(BUCKET, restore(url=URL))


@pytest.mark.parametrize("values", [ROLE, CREDENTIALS_FILE, {"serviceAccount": {"create": False}}])
def test_accepts_other_sources_of_credentials_without_asking_a_metadata_service(values):
    assert settings(objects(bucket(), values)) == {**settings(objects()), "backup-url": URL}


def test_renders_the_settings_of_the_members():
    values = continuous(retention="30d", recipients=[RECIPIENT, "age1second"])
    assert settings(objects(bucket(metadataService=True), values)) == {
        **settings(objects()),
        "backup-url": URL,
        "backup-retention": "30d",
        "backup-recipient": f"{RECIPIENT},age1second",
        "backup-metadata-service": True,
    }


def test_renders_without_the_defaults_that_earlier_charts_lack():
    assert find(objects({"continuousBackup": None}), "StatefulSet") == find(objects(), "StatefulSet")
    without_defaults = continuous(retention=None, recipients=None, s3=None)
    assert find(objects(VOLUME, without_defaults), "StatefulSet") == find(objects(VOLUME), "StatefulSet")


def test_does_not_change_the_scheduled_backup():
    name = f"{FULLNAME}-backup"
    assert find(objects(S3, BUCKET), "CronJob", name) == find(objects(S3), "CronJob", name)


def test_the_notes_count_it_as_a_backup():
    assert "there are no backups" in notes()
    assert "there are no backups" not in notes(BUCKET)


@pytest.mark.parametrize("values, ports", [
    (VOLUME, []),
    (BUCKET, [443]),
    (merged(BUCKET, bucket(endpoint="http://minio")), [80]),
    (merged(BUCKET, bucket(endpoint="https://[2001:db8::1]/")), [443]),
    (merged(BUCKET, bucket(endpoint="https://[2001:db8::1]:9000/")), [9000]),
    (merged(ROLE, bucket()), [443]),
    (merged(ROLE, bucket(endpoint="http://minio:9000")), [9000, 443]),
])
def test_the_network_policy_opens_the_port_of_the_bucket(values, ports):
    _, _, *added = find(objects(values), "NetworkPolicy")["spec"]["egress"]
    assert added == ([{"ports": [{"port": port} for port in ports]}] if ports else [])


def test_the_network_policy_limits_the_destinations():
    rendered = objects(bucket(metadataService=True, egressTo=NETWORK))
    _, _, storage, metadata = find(rendered, "NetworkPolicy")["spec"]["egress"]
    assert storage == {"ports": [{"port": 443}], "to": NETWORK}
    assert metadata["ports"] == [{"port": 80}]
    assert [peer["ipBlock"]["cidr"].partition("/")[2] for peer in metadata["to"]] == ["32", "128"] * 2


@pytest.mark.parametrize("values, url, volumes", [
    (merged(BUCKET, bucket(region="eu-west-1", caSecret="ca")), URL, {"bucket-ca"}),
    (VOLUME, FILE_URL, {"continuous-backup"}),
])
def test_the_restore_has_the_access_of_the_members_and_the_only_private_key(offline_chart, values, url, volumes):
    rendered = objects(S3, values, restore(url=url, identitySecret="private"), chart=offline_chart)
    for kind, name in ("StatefulSet", FULLNAME), ("Job", RESTORE_JOB), ("NetworkPolicy", FULLNAME):
        kubernetes_validate.validate(find(rendered, kind, name), "1.37", strict=True)
    member, job = (dict(pods(rendered))[name] for name in (FULLNAME, RESTORE_JOB))
    (server,), (restorer,) = member["containers"], job["initContainers"]
    assert restorer.get("envFrom") == server.get("envFrom")
    assert restorer.get("env", []) == [variable for variable in server["env"] if variable["name"].startswith("AWS_")]
    for pod, container, others in (job, restorer, {"identity"}), (member, server, {"config", "peer-tls"}):
        expected = {"data", *volumes, *others}
        assert {mount["name"] for mount in container["volumeMounts"]} == expected
        assert {"data", *(volume["name"] for volume in pod["volumes"])} == expected


def test_restores_without_uploading(offline_chart):
    values = restore(url=URL, revision=12345678901, timeline="first", bumpRevision=0)
    rendered = objects(continuous(s3={"metadataService": True}), values, chart=offline_chart)
    (restorer,) = dict(pods(rendered))[RESTORE_JOB]["initContainers"]
    flags = ["--revision=12345678901", "--timeline=first", "--metadata-service", "--keep-revision"]
    assert restorer["args"][:7] == ["backup", "restore", URL, *flags]
    assert settings(rendered) == settings(objects())
    assert find(rendered, "NetworkPolicy") == find(objects(), "NetworkPolicy")


@contextlib.contextmanager
def minio(work):
    """Serves the bucket `backups` with a certificate of a private CA. Yields the endpoint."""
    make_certificates(work / "minio")
    certificates = work / "minio" / "etc" / "tls"
    shutil.copy(certificates / "tls.crt", certificates / "public.crt")
    shutil.copy(certificates / "tls.key", certificates / "private.key")
    (work / "etc" / "bucket-ca").mkdir(parents=True)
    shutil.copy(certificates / "ca.crt", work / "etc" / "bucket-ca")
    user, password = ACCESS_KEY.values()
    address = f"127.0.0.1:{free_port()}"
    variables = {"MINIO_ROOT_USER": user, "MINIO_ROOT_PASSWORD": password, "MINIO_UPDATE": "off"}
    variables |= {"MINIO_BROWSER": "off", "HOME": str(work)}
    command = [shutil.which("minio"), "server", "--address", address, "--certs-dir", certificates, work / "objects"]
    create = ["curl", "-fsS", "-X", "PUT", "--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{user}:{password}"]
    create += ["--cacert", certificates / "ca.crt", f"https://{address}/backups"]
    with contextlib.closing(Process(command, work / "minio.log", variables).start()) as server:
        server.wait_ready(lambda: subprocess.run(create, capture_output=True).returncode == 0)
        yield f"https://{address}"


def put_and_upload(pod, value):
    """Writes the key `state`, and waits until the backup contains the write. Returns its revision."""
    revision = Client(pod.ports["client"], seconds=WAIT_SECONDS_MAX).put("state", value)
    metrics = Client(pod.ports["metrics"], seconds=WAIT_SECONDS_MAX)
    pod.wait_ready(lambda: metrics.metric("revgate_backup_revision") >= revision)
    return revision


def run_restore_job(rendered, pod, work):
    """Runs both containers of the job on an empty volume. `pod` maps the paths."""
    shutil.rmtree(work / "data")
    (work / "data").mkdir()
    job = dict(pods(rendered))[RESTORE_JOB]
    (restorer,), (mover,) = job["initContainers"], job["containers"]
    variables = environment(restorer, RESTORE_JOB, ACCESS_KEY)
    variables = {name: pod.here(value, work) for name, value in variables.items()}
    for program, container, env in ([REVGATE], restorer, variables), (mover["command"], mover, None):
        arguments = [pod.here(argument, work) for argument in container["args"]]
        command = [*program, *arguments]
        done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=WAIT_SECONDS_MAX)
        assert done.returncode == 0, done


def write_two_states(pod):
    """Returns the revision of the first state, and a time between the two."""
    pod.wait_until_ready()
    revision = put_and_upload(pod, "good")
    between = datetime.datetime.now(datetime.UTC)
    # Times of revisions have a limited resolution.
    pod.wait_ready(lambda: datetime.datetime.now(datetime.UTC) > between + datetime.timedelta(milliseconds=100))
    put_and_upload(pod, "bad")
    return revision, between.isoformat()


def revision_of_good_state(rendered, work):
    """Starts the restored member, checks its data and its upload, and returns its first revision."""
    with Pod(work, rendered, ACCESS_KEY) as pod:
        pod.wait_until_ready()
        found = Client(pod.ports["client"], seconds=WAIT_SECONDS_MAX).call("kv/range", key=b64("state"))
        assert unb64(found["kvs"][0]["value"]) == b"good"
        put_and_upload(pod, "new")
        return int(found["header"]["revision"])


def test_restores_a_time_from_an_encrypted_bucket_with_a_private_ca(offline_chart, tmp_path):
    with minio(tmp_path) as endpoint:
        access = bucket(endpoint=endpoint, region="us-east-1", caSecret="ca")
        values = merged(cluster(1), BUCKET, access, continuous(retention="30d", recipients=[RECIPIENT]))
        with Pod(tmp_path, objects(values), ACCESS_KEY) as pod:
            revision, between = write_two_states(pod)
        (tmp_path / "etc" / "identity").mkdir()
        (tmp_path / "etc" / "identity" / "identity").write_text(IDENTITY + "\n")
        rendered = objects(values, restore(url=URL, at=between, identitySecret="private"), chart=offline_chart)
        run_restore_job(rendered, pod, tmp_path)
        assert revision_of_good_state(rendered, tmp_path) > revision + 1


def test_restores_a_revision_from_a_volume_and_keeps_its_number(offline_chart, tmp_path):
    (tmp_path / "backup").mkdir()
    with Pod(tmp_path, objects(cluster(1), VOLUME)) as pod:
        revision, _ = write_two_states(pod)
    values = restore(url=FILE_URL, revision=revision, bumpRevision=0)
    rendered = objects(cluster(1), VOLUME, values, chart=offline_chart)
    run_restore_job(rendered, pod, tmp_path)
    assert revision_of_good_state(rendered, tmp_path) == revision
