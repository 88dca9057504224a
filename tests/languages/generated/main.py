import io
import sys

from dunlin_client import Client, models
from dunlin_client.api.kv import delete_value, get_value, patch_value, put_value, run_batch
from dunlin_client.api.locks import acquire_lock, release_lock
from dunlin_client.api.transactions import run_txn
from dunlin_client.types import File

BINARY = b'\x00\xff\xfe"'
client = Client(sys.argv[1])


def create():
    return put_value.sync_detailed("a/b c", client=client, body=File(io.BytesIO(BINARY)), if_none_match="*")


def write(key):
    return [
        models.BatchOperationPut(op=models.BatchOperationPutOp.PUT, key=key, value=[1]),
        models.BatchOperationGet(op=models.BatchOperationGetOp.GET, key=key),
    ]


assert create().status_code == 201
assert get_value.sync("a/b c", client=client, read_quorum="all").payload.read() == BINARY
assert create().parsed.code == models.Code.PRECONDITION_FAILED
assert delete_value.sync_detailed("a/b c", client=client).status_code == 204
assert run_batch.sync(client=client, body=models.Batch(write("json"))).results[1].value == "[1]"
assert get_value.sync("json", client=client).payload.read() == b"[1]"
append = models.PatchValueBodyItem.from_dict({"op": "add", "path": "/-", "value": 2})
assert patch_value.sync("json", client=client, body=[append]).payload.read() == b"[1,2]"
merge = models.BatchOperationPatch(op=models.BatchOperationPatchOp.PATCH, key="json", value={"a": 1})
assert run_batch.sync(client=client, body=models.Batch([merge])).results[0].value == '{"a":1}'
absent = [models.TxnComparison(key="strong/a", exists=False)]
assert run_txn.sync(client=client, body=models.Txn(if_=absent, then=write("strong/a"))).succeeded
lock = {"key": "strong/lock", "holder": "a"}
assert acquire_lock.sync(client=client, body=models.AcquireLock(**lock, ttl="1m")).ttl_ms == 60_000
assert release_lock.sync(client=client, body=models.ReleaseLock(**lock)).released
