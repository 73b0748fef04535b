#!/bin/sh
# moto 5.2.7: a bucket with a default retention refuses an upload that has a correct x-amz-checksum-sha256, as
# obstore 0.12.1 sends it, unless x-amz-sdk-checksum-algorithm is there too. MinIO and SeaweedFS accept it.
# Seen: 400 MissingUploadObjectWithObjectLockHeaders, while the same data passes as a multipart upload.
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m venv "$work/venv"
"$work/venv/bin/pip" install -q --no-compile 'moto[s3]==5.2.7' obstore==0.12.1 flask==3.1.3 flask-cors==6.1.0
AWS_ACCESS_KEY_ID=id AWS_SECRET_ACCESS_KEY=secret AWS_DEFAULT_REGION=us-east-1 "$work/venv/bin/python" - <<'END'
import asyncio

import boto3
from moto.server import ThreadedMotoServer
from obstore.store import S3Store

server = ThreadedMotoServer("127.0.0.1", 0)
server.start()
endpoint = "http://%s:%d" % server.get_host_and_port()
client = boto3.client("s3", endpoint_url=endpoint)
client.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
lock = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}}
client.put_object_lock_configuration(Bucket="locked", ObjectLockConfiguration=lock)
store = S3Store("locked", endpoint=endpoint, checksum_algorithm="SHA256", client_options={"allow_http": True})


async def main():
    await store.put_async("parts", b"data", use_multipart=True)
    try:
        await store.put_async("whole", b"data", use_multipart=False)
    except Exception as error:
        assert "MissingUploadObjectWithObjectLockHeaders" in str(error), error
        print("refused, as described")
    else:
        raise SystemExit("the upload was accepted")


asyncio.run(main())
END
