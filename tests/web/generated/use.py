"""Uses a client from `openapi-python-client generate --path api.json --meta none --output-path made`: use.py URL."""

import sys
from io import BytesIO

from made import Client, models
from made.api.keys_by_url import acquire_lock, list_folder, read_key, release_lock, transaction, write_key
from made.api.kv import txn
from made.types import File

client = Client(sys.argv[1])

for value in (b"", b"\xff\0\r\n", b'"007"', "grün".encode()):
    written = write_key.sync("app/a.json", client=client, body=File(BytesIO(value)))
    found = read_key.sync("app/a.json", client=client)
    assert isinstance(found, File) and found.payload.read() == value
assert isinstance(written, models.Written)

page = list_folder.sync("app", client=client, stale=False)
assert isinstance(page, models.Page) and [entry.value for entry in page.keys] == ["grün"]

change = models.Transaction(
    if_=[models.Condition(key="app/a.json", revision=written.revision)],
    do=[models.Step(put="app/a.json", value="1.0"), models.Step(get="app/a.json"), models.Step(get="missing")],
)
done = transaction.sync(client=client, body=change)
assert isinstance(done, models.TransactionResult)
assert [result and result.value for result in done.results[1:]] == ["1.0", None]
refused = transaction.sync(client=client, body=change)
assert isinstance(refused, models.Problem) and refused.code == "changed"

put = models.RequestOp(request_put=models.PutRequest(key="YQ==", value="Yg=="))
response = txn.sync(client=client, body=models.TxnRequest(success=[put]))
assert isinstance(response, models.TxnResponse) and response.succeeded

assert isinstance(acquire_lock.sync("job", client=client, body=File(BytesIO(b"me")), ttl=600), models.AcquiredLock)
assert acquire_lock.sync("job", client=client, body=File(BytesIO(b"you"))) == "me"
assert release_lock.sync("job", client=client, force=True) == models.ReleasedLock(released=True)
