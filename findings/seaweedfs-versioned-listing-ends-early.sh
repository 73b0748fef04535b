#!/bin/sh
# SeaweedFS 4.18, a bucket with versioning: once two deleted keys lie in a full page of a listing, the server says that
# the listing is complete, although keys follow. A client cannot tell, and never sees those keys.
# Seen: of 1,020 keys less two, ListObjectsV2 returns 1,000 with <IsTruncated>false</IsTruncated>, and the last key, which
# it leaves out, can be read. With one key deleted, it says <IsTruncated>true</IsTruncated>, as it should.
# Needs micromamba and curl 7.75 or newer.
set -eu
work=$(mktemp -d)
server=
trap '[ -z "$server" ] || { kill -9 "$server"; wait; }; rm -rf "$work" /tmp/seaweedfs-*-[12]953[5-8].sock' EXIT
micromamba create -q -y -p "$work/env" -c conda-forge seaweedfs=4.18
cd "$work"
mkdir data
AWS_ACCESS_KEY_ID=testkey AWS_SECRET_ACCESS_KEY=testsecret \
    env/bin/weed -logtostderr server -dir=data -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false \
    -master.volumeSizeLimitMB=256 -volume.max=100 -s3 -s3.port.iceberg=0 \
    -s3.port=19535 -master.port=19536 -volume.port=19537 -filer.port=19538 >/dev/null 2>&1 &
server=$!
bucket=http://127.0.0.1:19535/bucket
s3() {
    curl -fs --noproxy '*' --aws-sigv4 aws:amz:us-east-1:s3 -u testkey:testsecret \
        -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' -H 'content-type: text/xml' "$@"
}
list() {
    s3 "$bucket?list-type=2" >listing
    echo "$(grep -o '<Key>' listing | grep -c .) $(grep -o '<IsTruncated>[a-z]*' listing)" | tee seen
}
s3 --retry 60 --retry-delay 1 --retry-all-errors -X PUT "$bucket"
s3 -X PUT -d '<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>' "$bucket?versioning="
s3 -X PUT -d '' "$bucket/[0001-1020]"
s3 -X DELETE "$bucket/0005"
list
grep -qx '1000 <IsTruncated>true' seen
s3 -X DELETE "$bucket/0006"
list
grep -qx '1000 <IsTruncated>false' seen
s3 "$bucket/1020"
