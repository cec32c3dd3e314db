"""Writes each machine's /etc from the templates in etc/ROLE. Templates with the same path are concatenated."""
import base64
import os
import re
import secrets
import shutil
from pathlib import Path

from . import rabbitmq, webhook
from .api import url
from .credentials import install_policies
from .layout import (CONTROL_PLANE, CONTROLLERS, DOMAIN, MACHINES, NODES, PREFIXES, PROJECT, RACK, SERVICE_UID, SOURCE,
                     STORAGE, Failed, Lab, address, run, stable_uuid, write)

PROGRAMS = ["ceilometer-polling-ha", "ceilometer-collector-ha", "compute-ha"]
FSID, SECRET_UUID = stable_uuid("ceph"), stable_uuid("libvirt-secret")
CEPH_USERS = {
    "mon.": {"mon": "allow *"},
    "client.admin": {"mon": "allow *", "osd": "allow *", "mgr": "allow *"},
    "mgr.a": {"mon": "allow profile mgr", "osd": "allow *"},
    **{f"osd.{number}": {"mon": "allow profile osd", "osd": "allow *", "mgr": "allow profile osd"}
       for number in range(len(NODES))},
    "client.openstack": {"mon": "profile rbd", "osd": "profile rbd", "mgr": "profile rbd"},
    "client.compute-ha": {"mon": ", ".join(f'allow command \\"{command}\\"' for command in [
        "osd blocklist", "osd dump", "mon dump", "mds metadata", "sessions", "get_command_descriptions"])}}


def monitor_address(machine: str) -> str:
    return "[v2:{0}:3300/0,v1:{0}:6789/0]".format(address(machine, "storage"))


def with_decider_files(lab: Lab) -> list[str]:
    """The control plane has them in any case, so that all commands work there."""
    return sorted({CONTROL_PLANE, *lab.controllers})


def roles_of(lab: Lab, machine: str) -> list[str]:
    members = {"all": MACHINES, "controller": with_decider_files(lab), "control-plane": [CONTROL_PLANE], "node": NODES,
               "broker": lab.broker_hosts,
               "converged": NODES if lab.converged.exists() else [],
               "shared-directory": NODES if lab.shared.exists() else [],
               "ovn": [CONTROL_PLANE] if lab.ovn.exists() else [],
               "soak": CONTROLLERS + NODES if lab.for_soak.exists() else []}
    return [role for role, machines in members.items() if machine in machines]


def common_values(lab: Lab) -> dict[str, object]:
    login = {"auth_type": "password", "auth_url": url("identity"), "username": "service", "password": "service",
             "project_name": "service", "user_domain_id": "default", "project_domain_id": "default",
             "region_name": "RegionOne"}
    fence_host = "  {}:\n    levels:\n      - {{template: ipmi, ip: {}}}\n      - ceph: main"
    mon_host = ",".join(map(monitor_address, lab.ceph_hosts))
    probes = f"storage_server_address = {address(STORAGE, 'storage')}, ceph://{mon_host}\nstorage_quorum = majority"
    is_converged = lab.converged.exists()
    return {
        "venv": lab.venv, "fsid": FSID, "secret_uuid": SECRET_UUID, "mon_host": mon_host,
        "storage_probes": "" if is_converged or lab.for_soak.exists() else probes,
        "storage_network": f"{PREFIXES['storage']}.0/24", "replicas": len(lab.ceph_hosts),
        "read_lease_ratio": 0.8 if is_converged else 30,
        "objectstore": "bluestore" if is_converged else "memstore",
        "database_hosts": ",".join(map(address, lab.database_hosts)),
        "mechanism_driver": "ovn" if lab.ovn.exists() else "openvswitch",
        "type_drivers": "flat, geneve" if lab.ovn.exists() else "flat",
        "control_plane": address(CONTROL_PLANE), "keystone": url("identity"),
        "database": f"mysql+pymysql://lab:lab@{address(CONTROL_PLANE)}",
        "transport_url": rabbitmq.transport_url(lab, "guest:guest"), "queue_options": rabbitmq.queue_options(lab),
        "service_login": "\n".join(f"{key} = {value}" for key, value in login.items()),
        "barbican": url("key-manager"), "master_key": base64.urlsafe_b64encode(secrets.token_bytes(32)).decode(),
        "telemetry_secret": secrets.token_hex(24), "observers": ", ".join(lab.controllers),
        "collectors": ", ".join(address(it, network) for it in lab.controllers for network in ("mgmt", "storage")),
        "webhook": webhook.URL,
        "fence_hosts": "\n".join(fence_host.format(node, address(node, "bmc")) for node in NODES)}


def render(lab: Lab, machine: str, common: dict[str, object]) -> None:
    namespaces = ["compute"] * (machine in NODES) + ["central"] * (machine in lab.controllers)
    values = common | {"my_ip": address(machine), "system_uuid": stable_uuid(machine),
                       "cluster_options": rabbitmq.cluster_options(lab, machine),
                       "polling_namespaces": ", ".join(namespaces or ["central"])}
    texts: dict[Path, str] = {}
    for base in SOURCE / "etc", lab.dir / "override":
        for role in roles_of(lab, machine):
            for path in filter(Path.is_file, (base / role).rglob("*")):
                name = path.relative_to(base / role)
                texts[name] = texts.get(name, "") + path.read_text()
    for name, text in texts.items():
        filled = re.sub(r"\{\{(\w+)}}", lambda match: str(values[match[1]]), text)
        write(lab.root(machine) / "etc" / name, filled, 0o600 if "decider" in name.parts else 0o644)
    # As in most clouds, Nova's service has the short name and its hypervisor the qualified one.
    hosts = [f"{address(it)} {it}.{DOMAIN} {it}" for it in CONTROLLERS + NODES]
    write(lab.root(machine) / "etc/hosts", "\n".join(["127.0.0.1 localhost", *hosts, ""]))
    write(lab.root(machine) / "etc/resolv.conf", "")


def write_ceph_keys(lab: Lab) -> None:
    keys = {user: run("ceph-authtool", "--gen-print-key").strip() for user in CEPH_USERS}
    entries = {user: f"[{user}]\nkey = {keys[user]}\n" + "".join(f'caps {to} = "{cap}"\n' for to, cap in caps.items())
               for user, caps in CEPH_USERS.items()}
    write(lab.root(STORAGE) / "etc/ceph/keyring", "".join(entries.values()), 0o600)
    write(lab.root(STORAGE) / "var/lib/ceph/mgr/ceph-a/keyring", entries["mgr.a"], 0o600)
    for number, machine in enumerate(lab.ceph_hosts):
        write(lab.root(machine) / "var/lib/ceph/first.keyring", "".join(entries.values()), 0o600)
        write(lab.root(machine) / f"var/lib/ceph/osd/ceph-{number}/keyring", entries[f"osd.{number}"], 0o600)
    for machine in CONTROL_PLANE, *NODES:
        write(lab.root(machine) / "etc/ceph/ceph.client.openstack.keyring", entries["client.openstack"], 0o600)
    for machine in with_decider_files(lab):
        write(lab.root(machine) / "etc/ceilometer/decider/ceph.keyring", entries["client.compute-ha"], 0o600)
    for node in NODES:
        secret = lab.root(node) / f"etc/libvirt/secrets/{SECRET_UUID}"
        write(secret.with_suffix(".base64"), keys["client.openstack"], 0o600)
        write(secret.with_suffix(".xml"), f"<secret ephemeral='no' private='no'><uuid>{SECRET_UUID}</uuid>"
                                          "<usage type='ceph'><name>openstack</name></usage></secret>\n", 0o600)


def write_host_keys(lab: Lab) -> None:
    keys = {machine: f"{machine} 1 {secrets.token_hex(32)}\n" for machine in CONTROLLERS + NODES}
    for machine, line in keys.items():
        write(lab.root(machine) / "etc/ceilometer/host_key", line)
    for machine in with_decider_files(lab):
        write(lab.root(machine) / "etc/ceilometer/host_keys", "".join(f"key {line}" for line in keys.values()))


def write_bmc(lab: Lab, node: str) -> None:
    """An ipmi_sim that reports the node's system UUID, so that the decider verifies it without a person."""
    directory = lab.root(RACK) / f"bmc-{node}"
    (directory / "state").mkdir(parents=True)
    write(directory / "lan.conf", "\n".join([
        f'name "{node}"', "set_working_mc 0x20",
        "startlan 1", f"addr {address(node, 'bmc')} 623", "priv_limit admin", "allowed_auths_admin md5",
        f"guid {stable_uuid(node).hex}", "endlan",
        f'chassis_control "{" ".join(lab.command("_chassis", node))}"',
        'user 2 true "fencer" "fencer" admin 10 md5', ""]))
    write(directory / "commands", "mc_setbmc 0x20\nmc_add 0x20 0 no-device-sdrs 1 1 0 0x84 0 0\n"
                                  "sel_enable 0x20 1000 0x0a\nmc_enable 0x20\n")


def write_ssh(lab: Lab) -> None:
    """Stands for the `ssh -o OPTION ADDRESS COMMAND` with which a cold migration prepares its destination."""
    disks = "\n".join(f"    {address(node)}) disk={lab.root(node)} ;;" for node in NODES)
    write(lab.run / "bin/ssh", f"""#!/bin/bash
case $3 in
{disks}
    *) exit 255 ;;
esac
ping -q -c 1 -W 5 "$3" >/dev/null || exit 255
shift 3
exec "${{@/#\\/var/$disk/var}}"
""", 0o755)


def install_product(lab: Lab, programs: Path) -> None:
    """Copies the programs and the shipped pipeline."""
    for name in PROGRAMS:
        if not (programs / name).exists():
            raise Failed(f"{programs / name} does not exist")
        (lab.run / "bin" / name).unlink(missing_ok=True)
        shutil.copy(programs / name, lab.run / "bin")
    for machine in CONTROLLERS + NODES:
        shutil.copy(PROJECT / "pipeline_ha.yaml", lab.root(machine) / "etc/ceilometer")


def configure(lab: Lab) -> None:
    common = common_values(lab)
    for machine in MACHINES:
        render(lab, machine, common)
    write_ceph_keys(lab)
    for node in NODES:
        write_bmc(lab, node)
        (lab.root(node) / "var/lib/nova/instances").mkdir(parents=True)
    write_host_keys(lab)
    for machine in CONTROLLERS + NODES:
        state, config = lab.root(machine) / "var/lib/ceilometer-ha", lab.root(machine) / "etc/ceilometer"
        state.mkdir(parents=True)
        files = ["ceilometer_ha.conf", "host_key"] + ["host_keys"] * (machine in with_decider_files(lab))
        for path, mode in (state, 0o750), *((config / name, 0o600) for name in files):
            os.chown(path, SERVICE_UID, SERVICE_UID)
            path.chmod(mode)
    shutil.copy(lab.venv / "etc/nova/api-paste.ini", lab.root(CONTROL_PLANE) / "etc/nova")
    shutil.copy(lab.venv / "etc/barbican/barbican-api-paste.ini", lab.root(CONTROL_PLANE) / "etc/barbican")
    install_policies(lab, False)
    # OpenStack's services run as root here, but call their helpers through sudo.
    write(lab.run / "bin/sudo", '#!/bin/sh\nexec "$@"\n', 0o755)
    write_ssh(lab)
