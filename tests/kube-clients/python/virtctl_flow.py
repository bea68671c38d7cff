"""The virtctl that $VIRTCTL names: power, console, VNC, forwarded ports, SSH and volumes of a real guest."""

import contextlib
import io
import json
import os
import pty
import re
import socket
import subprocess
import tarfile

from common import INSTANCES, KUBECONFIG, NAMESPACE, VMS, delete_vm, equal, is_gone, is_running, manifest, objects
from common import wait_for

VIRTCTL = [os.environ["VIRTCTL"], "--kubeconfig", KUBECONFIG]
DATA_VOLUMES = ("cdi.kubevirt.io", "v1beta1", NAMESPACE, "datavolumes")
UNPACK = "read size; head -c $size | tar -x -C / && mkdir -p /etc/dropbear && chmod go-w / /root && echo unpacked"
# One port echoes, one unpacks an archive, and one has the SSH server from that archive.
SERVERS = {7: "cat", 8: f"sh -c '{UNPACK}'", 22: "/dropbear -i -R"}


def virtctl(*words):
    print("virtctl", *words, flush=True)
    return subprocess.run([*VIRTCTL, *words], stdout=subprocess.PIPE, text=True, check=True).stdout


def refusal(*words):
    result = subprocess.run([*VIRTCTL, *words], capture_output=True, text=True, check=False)
    equal(result.returncode, 1)
    return result.stdout + result.stderr


@contextlib.contextmanager
def started(*words, **streams):
    print("virtctl", *words, flush=True)
    with subprocess.Popen([*VIRTCTL, *words], **streams) as process:
        try:
            yield process
        finally:
            process.kill()


def read_until(descriptor, pattern):
    text = b""
    while not (found := re.search(pattern, text)):
        more = os.read(descriptor, 4096)
        assert more, f"the output ends without {pattern!r}: {text!r}"
        text += more
    return found


def wait_for_status(status):
    wait_for(VMS, "web", lambda vm: vm["status"]["printableStatus"] == status)


def console():
    """Logs in, and starts the servers."""
    terminal, inner = pty.openpty()
    with started("console", "web", stdin=inner, stdout=inner, stderr=inner) as process:
        os.close(inner)
        read_until(terminal, b"Successfully connected")
        os.write(terminal, b"\r")
        read_until(terminal, b"login: ")
        os.write(terminal, b"root\r")
        read_until(terminal, b"# ")
        for port, server in SERVERS.items():
            wait = f"until netstat -ltn | grep -q ':{port} '; do :; done"
            os.write(terminal, f"nc -ll -p {port} -e {server} & {wait}; echo $((6*7))ok\r".encode())
            read_until(terminal, b"42ok")
        os.write(terminal, b"\x1d")
        equal(process.wait(), 0)
    os.close(terminal)


def vnc():
    with started("vnc", "web", "--proxy-only", stdout=subprocess.PIPE) as process:
        port = int(read_until(process.stdout.fileno(), rb'"port":\s*(\d+)\D')[1])
        with socket.create_connection(("127.0.0.1", port)) as screen:
            read_until(screen.fileno(), rb"^RFB 003\.008\n")
            screen.sendall(b"RFB 003.008\n")
            # One kind of security is offered: none.
            read_until(screen.fileno(), b"^\x01\x01")


def port_forward():
    wait_for(INSTANCES, "web", lambda instance: any("ipAddress" in nic for nic in instance["status"]["interfaces"]))
    for target in ("vm/web", "vmi/web"):
        with started("port-forward", "--stdio", target, "7", stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
            message = bytes(range(256)) * 64
            process.stdin.write(message)
            process.stdin.flush()
            equal(process.stdout.read(len(message)), message)


def ssh():
    """The guest has no SSH server, so it first gets Debian's Dropbear through a forwarded port."""
    key, usr = os.environ["TMPDIR"] + "/key", os.environ["DEBIAN_ROOT"] + "/usr"
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "flow", "-f", key], check=True)
    loader = f"{usr}/lib/x86_64-linux-gnu/ld-linux-x86-64.so.2"
    listing = [loader, "--library-path", os.path.dirname(loader), "--list", f"{usr}/sbin/dropbear"]
    libraries = re.findall(r"\t(lib\S+) => (\S+)", subprocess.check_output(listing, text=True))
    files = {f"lib/{name}": path for name, path in libraries}
    files |= {"lib64/ld-linux-x86-64.so.2": loader, "dropbear": f"{usr}/sbin/dropbear"}
    files |= {"root/.ssh/authorized_keys": f"{key}.pub"}
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w", dereference=True, format=tarfile.GNU_FORMAT) as tar:
        for name, path in files.items():
            tar.add(path, name)
    with started("port-forward", "--stdio", "vm/web", "8", stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdin.write(b"%d\n" % archive.tell() + archive.getvalue())
        process.stdin.flush()
        read_until(process.stdout.fileno(), b"unpacked")

    options = ["-F/dev/null", "-oBatchMode=yes", "-oStrictHostKeyChecking=accept-new", f"-oUserKnownHostsFile={key}.h"]
    words = [f"--local-ssh-opts={option}" for option in options]
    equal(virtctl("ssh", "root@vm/web", "--identity-file", key, "--command", "echo $((6*7))", *words), "42\n")


def volumes():
    def state(instance):
        return [each.get("phase") for each in instance["status"].get("volumeStatus", []) if each["name"] == "data"]

    spec = {"source": {"blank": {}}, "storage": {"resources": {"requests": {"storage": "64Mi"}}}}
    volume = {"apiVersion": "cdi.kubevirt.io/v1beta1", "kind": "DataVolume", "metadata": {"name": "data"}, "spec": spec}
    objects.create_namespaced_custom_object(*DATA_VOLUMES, volume)
    virtctl("addvolume", "web", "--volume-name=data")
    wait_for(INSTANCES, "web", lambda instance: state(instance) == ["Ready"])
    virtctl("removevolume", "web", "--volume-name=data")
    wait_for(INSTANCES, "web", lambda instance: not state(instance))


def pause():
    virtctl("pause", "vm", "web")
    wait_for_status("Paused")
    virtctl("unpause", "vm", "web")
    wait_for_status("Running")


assert "Server Version" in virtctl("version")
objects.create_namespaced_custom_object(*VMS, manifest("web"))
equal(json.loads(virtctl("expand", "--vm", "web", "--output", "json"))["metadata"]["name"], "web")
equal(json.loads(virtctl("expand", "--file", os.environ["VM_MANIFEST"], "--output", "json"))["kind"], "VirtualMachine")
assert "not found" in refusal("start", "missing")

virtctl("start", "web")
first = wait_for(INSTANCES, "web", is_running)["metadata"]["uid"]
assert "already running" in refusal("start", "web")
for step in (console, vnc, port_forward, ssh, pause, volumes):
    step()
virtctl("restart", "web")
wait_for(INSTANCES, "web", lambda instance: is_running(instance) and instance["metadata"]["uid"] != first)
virtctl("stop", "web")
wait_for(INSTANCES, "web", is_gone)
wait_for_status("Stopped")
delete_vm("web")
