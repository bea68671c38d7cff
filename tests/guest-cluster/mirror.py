"""mirror.py DIR: runs in DIR, and starts a node in namespaces for each VM of the lab there, for as long as its QEMU runs.

The VM's own guest is idle. The node takes its place at the bridge and at the console, so Berth cannot tell the difference.
DIR/images/NAME has the files of the node image NAME.
"""
import base64
import json
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO
from xml.etree import ElementTree

DIRECTORY = Path(sys.argv[1])
CGROUP = next(Path(line.split()[1]) for line in Path("/proc/mounts").read_text().splitlines() if " cgroup2 " in line) / "berth-soak"


@dataclass
class Node:
    host: str
    directory: Path
    qemu: Path
    process: subprocess.Popen[bytes]
    console: socket.socket
    output: BinaryIO
    old_tap: str


def on_host(host: str, *words: str, text: str = "") -> str:
    command = ["berth-lab", "--state-dir", str(DIRECTORY / "lab"), "exec", host, *words]
    return subprocess.run(command, input=text, check=True, capture_output=True, text=True).stdout


def attribute(domain: ElementTree.Element, path: str, name: str) -> str:
    element = domain.find(path)
    if element is None:
        raise LookupError(f"the domain has no {path}")
    return element.attrib[name]


def write_user_data(seed: bytes, root: Path) -> None:
    """Does what cloud-init does with `write_files`. The files of a seed are not compressed."""
    for line in re.findall(rb"^  - (\{.*\})$", seed, re.MULTILINE):
        file = json.loads(line)
        path = root / file["path"].lstrip("/")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(base64.b64decode(file["content"]))
        path.chmod(int(file["permissions"], 8))


def take_tap(host: str, domain: ElementTree.Element, pid: int) -> str:
    """Puts a link to the node in the place of the tap. Returns the new name of the tap."""
    tap, mac = attribute(domain, ".//interface/target", "dev"), attribute(domain, ".//interface/mac", "address")
    [link] = json.loads(on_host(host, "ip", "-json", "-details", "link", "show", tap))
    old, hairpin = f"old{pid}", "on" if link["linkinfo"]["info_slave_data"]["hairpin"] else "off"
    pair = f'link add new{pid} mtu {link["mtu"]} type veth peer name eth0 address {mac} mtu {link["mtu"]} netns {pid}'
    on_host(host, "ip", *pair.split())
    # The daemon replaces a device of another kind that has no carrier.
    subprocess.run(["nsenter", "--net", "--target", str(pid), "ip", "link", "set", "eth0", "up"], check=True)
    commands = f"""link set {tap} down nomaster alias unused name {old}
        link set new{pid} name {tap} alias "{link["ifalias"]}" master {link["master"]} up
        link set {tap} type bridge_slave hairpin {hairpin}
        """
    on_host(host, "ip", "-batch", "-", text=commands)
    return old


def start(host: str, qemu: Path, vm_name: str) -> Node:
    domain = ElementTree.fromstring(on_host(host, "virsh", "dumpxml", vm_name))
    inside = qemu / "root"
    seed = (inside / attribute(domain, ".//disk[readonly]/source", "file").lstrip("/")).read_bytes()
    name = re.findall(rb'local-hostname"?: "?([a-z0-9-]+)', seed)[0].decode()
    # The image of the idle guest has the name of the node image behind its boot sector.
    disk = attribute(domain, ".//disk/backingStore/source", "file")
    image = re.findall(rb"image=(\S+)", (inside / disk.lstrip("/")).read_bytes()[: 1 << 20])[0].decode()
    directory = DIRECTORY / "nodes" / name
    # A VM that starts again has lost its disk here.
    shutil.rmtree(directory, ignore_errors=True)
    for part in ["own", "work", "root", "lib"]:
        (directory / part).mkdir(parents=True)
    (directory / "image").symlink_to(DIRECTORY / "images" / image)
    write_user_data(seed, directory / "own")
    # Only the databases among containerd's files change.
    store = directory / "lib/containerd"
    subprocess.run(["cp", "--archive", "--link", directory / "image/var/lib/containerd", store], check=True)
    for database in store.glob("*/*.db"):
        content = database.read_bytes()
        database.unlink()
        database.write_bytes(content)
    (directory / "lib/console").touch()
    (CGROUP / name).mkdir(parents=True)
    namespaces = "--net --mount --uts --ipc --cgroup --pid --fork --kill-child"
    script = f'echo $$ > "$0/cgroup.procs"; exec env -i PATH=/usr/sbin:/usr/bin unshare {namespaces} bash "$@"'
    with (directory / "log").open("wb") as log:
        init = Path(__file__).with_name("node-init")
        process = subprocess.Popen(["sh", "-c", script, CGROUP / name, init, directory, name], stdout=log, stderr=log)
    while Path(f"/proc/{process.pid}/ns/net").readlink() == Path("/proc/self/ns/net").readlink():
        time.sleep(0.01)
    (directory / "pid").write_text(str(process.pid))
    old_tap = take_tap(host, domain, process.pid)
    silence = {"execute": "chardev-change", "arguments": {"id": "charserial0", "backend": {"type": "null", "data": {}}}}
    on_host(host, "virsh", "qemu-monitor-command", vm_name, json.dumps(silence))
    console = socket.socket(socket.AF_UNIX)
    # The whole path may be too long for a socket.
    (directory / "socket").symlink_to(inside / attribute(domain, ".//serial/source", "path").lstrip("/"))
    console.connect(f"nodes/{name}/socket")
    return Node(host, directory, qemu, process, console, (directory / "lib/console").open("rb"), old_tap)


def remove_group(group: Path) -> None:
    (group / "cgroup.kill").write_text("1")
    while "populated 1" in (group / "cgroup.events").read_text():
        time.sleep(0.05)
    subprocess.run(["find", group, "-depth", "-type", "d", "-delete"], check=True)


def stop(node: Node) -> None:
    """Ends a node at once, and destroys its disk. Its logs stay."""
    remove_group(CGROUP / node.directory.name)
    node.process.wait()
    for part in ["lib/containerd", "lib/etcd", "lib/kubelet", "work"]:
        shutil.rmtree(node.directory / part, ignore_errors=True)
    (node.directory / "pid").unlink()
    try:
        on_host(node.host, "ip", "link", "delete", node.old_tap)
    except subprocess.CalledProcessError:
        print(f"{node.host} is off", flush=True)


def running_vms() -> dict[str, tuple[str, Path]]:
    """The host and the process of each VM of the lab, by the name of its domain."""
    found = {}
    for process in Path("/proc").glob("[0-9]*"):
        try:
            line = (process / "cmdline").read_text()
        except OSError:
            continue
        guest, host = re.search(r"\0guest=(berth-[^,]+),", line), re.search(re.escape(f"{DIRECTORY}/lab/") + r"(h\d+)/", line)
        if guest and host:
            found[guest[1]] = (host[1], process)
    return found


def follow_vms(nodes: dict[str, Node]) -> None:
    vms = running_vms()
    for name in [name for name in nodes if name not in vms]:
        stop(nodes.pop(name))
    for node in nodes.values():
        if output := node.output.read():
            node.console.sendall(output)
    for name, (host, qemu) in vms.items():
        if name not in nodes and on_host(host, "virsh", "domstate", name).startswith("running"):
            nodes[name] = start(host, qemu, name)


def main() -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    nodes: dict[str, Node] = {}
    try:
        while True:
            before = running_vms()
            try:
                follow_vms(nodes)
            except (subprocess.CalledProcessError, OSError):
                # Berth may delete a VM at any moment, also while its node starts.
                time.sleep(2)
                if before.keys() <= running_vms().keys():
                    raise
                known = {node.directory.name for node in nodes.values()}
                for group in CGROUP.glob("*/"):
                    if group.name not in known:
                        remove_group(group)
            time.sleep(0.5)
    finally:
        for node in nodes.values():
            stop(node)


main()
