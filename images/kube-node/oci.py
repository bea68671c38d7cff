"""oci.py TREE NAME ENTRYPOINT OUT: packs a folder as an OCI image archive with one layer, and prints the layer's digest."""
import hashlib
import io
import json
import sys
import tarfile

tree, name, entrypoint, out = sys.argv[1:]


def without_owner_and_time(info):
    info.uid = info.gid = info.mtime = 0
    info.uname = info.gname = ""
    return info


def add_file(archive, path, data):
    info = tarfile.TarInfo(path)
    info.size = len(data)
    archive.addfile(info, io.BytesIO(data))


def add_blob(archive, kind, content):
    data = content if isinstance(content, bytes) else json.dumps(content).encode()
    digest = hashlib.sha256(data).hexdigest()
    add_file(archive, f"blobs/sha256/{digest}", data)
    return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": f"sha256:{digest}", "size": len(data)}


files = io.BytesIO()
with tarfile.open(fileobj=files, mode="w") as archive:
    archive.add(tree, ".", filter=without_owner_and_time)

with tarfile.open(out, "w") as archive:
    layer = add_blob(archive, "layer.v1.tar", files.getvalue())
    config = add_blob(archive, "config.v1+json", {
        "architecture": "amd64",
        "os": "linux",
        "config": {"Entrypoint": entrypoint.split(), "Env": ["PATH=/usr/local/bin:/usr/sbin:/usr/bin:/bin"]},
        "rootfs": {"type": "layers", "diff_ids": [layer["digest"]]},
    })
    manifest = add_blob(archive, "manifest.v1+json", {
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": config,
        "layers": [layer],
    })
    manifest["annotations"] = {"io.containerd.image.name": name}
    add_file(archive, "index.json", json.dumps({"schemaVersion": 2, "manifests": [manifest]}).encode())
    add_file(archive, "oci-layout", b'{"imageLayoutVersion":"1.0.0"}')
print(layer["digest"])
