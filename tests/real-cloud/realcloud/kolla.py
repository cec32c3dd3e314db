"""Makes the cloud look as if kolla-ansible had deployed it, with nothing of the product installed.

Each controller and node also boots a Debian 13 with systemd and sshd. It shares the machine's network and power, but
not its files, so OpenStack and libvirt run beside it as kolla's containers do. The rack is the deployment host, and
has the virtual IP address with HAProxy in front of the APIs.
"""
import hashlib
import json
import re
import shlex
import shutil
from pathlib import Path

from .layout import (CONTROL_PLANE, CONTROLLERS, NODES, PREFIXES, PROJECT, RACK, Failed, Lab, address, run, stable_uuid,
                     write)

INSTALLED = PROJECT / "target/kolla"
ANSIBLE = INSTALLED / "venv/share/kolla-ansible/ansible"
HOSTS = CONTROLLERS + NODES
VIP = f"{PREFIXES['mgmt']}.250"
CA_BUNDLE = "/etc/ssl/certs/ca-certificates.crt"
CEPH_USER = "openstack"
NOVA_VOLUME = "/var/lib/docker/volumes/nova_compute/_data"
GLOBALS = {
    "kolla_base_distro": "debian", "kolla_internal_vip_address": VIP, "network_interface": "mgmt",
    "kolla_enable_tls_internal": "yes", "kolla_copy_ca_into_containers": "yes", "openstack_cacert": CA_BUNDLE,
    "enable_prometheus": "yes", "enable_cinder": "yes", "enable_cinder_backup": "no",
    "cinder_backend_ceph": "yes", "ceph_cinder_user": CEPH_USER,
    "glance_backend_ceph": "yes", "ceph_glance_user": CEPH_USER,
    "nova_compute_virt_type": "qemu", "nova_libvirt_cpu_mode": "none"}
PASSWORDS = {"database_password": "database-root-s3cret", "keystone_admin_password": "admin"}
# The playbook reaches rabbitmqctl in its container. This directory of the host stands for it, and shows the machine.
CONTAINER = "/var/lib/rabbitmq-container"
DOCKER = f"""#!/bin/sh
if [ "$1 $2 $3 $4" != "exec --interactive rabbitmq rabbitmqctl" ]; then
    echo "the lab's docker only runs rabbitmqctl" >&2
    exit 125
fi
shift 4
HOME=/var/lib LC_ALL=C.UTF-8 exec chroot {CONTAINER} /usr/lib/rabbitmq/bin/rabbitmqctl "$@"
"""


def cgroup(lab: Lab) -> str:
    return "lab-" + hashlib.sha256(bytes(lab.dir)).hexdigest()[:12]


def scripts(lab: Lab) -> dict[str, str]:
    """Each boot gets a cgroup of its own, or the hosts' systemds would manage each other's services."""
    container = " ".join(f"--bind-ro={path}:{CONTAINER}{path}" for path in ("/dev", "/etc", "/usr", "/var/lib"))
    boot = f"""
        cd {lab.run}/$(hostname)/host
        mount -t overlay -o lowerdir={INSTALLED}/debian,upperdir=upper,workdir=work host root
        mount -t cgroup2 cgroup /sys/fs/cgroup
        group=/sys/fs/cgroup/{cgroup(lab)}/$(cat /proc/sys/kernel/random/uuid)
        mkdir -p $group
        echo $$ >$group/cgroup.procs
        mkdir -p /run/libvirt
        [ ! -d upper{NOVA_VOLUME} ] || volume="--bind=/var/lib/nova:{NOVA_VOLUME} --bind=/run/libvirt"
        [ ! -d upper{CONTAINER} ] || volume="{container}"
        exec systemd-nspawn --boot --register=no --keep-unit --console=pipe --directory=root --machine=$(hostname) \\
            --resolv-conf=off --capability=CAP_IPC_LOCK,CAP_SYS_NICE --bind=$PWD/kolla:/etc/kolla $volume"""
    return {"host": f"exec unshare --mount sh -ec {shlex.quote(boot)}",
            "haproxy": f"ip address replace {VIP}/32 dev mgmt\nexec haproxy -db -f {lab.root(RACK)}/haproxy.cfg"}


def remove_cgroups(lab: Lab) -> None:
    for tree in "/sys/fs/cgroup", "/sys/fs/cgroup/unified":
        if (group := Path(tree, cgroup(lab))).exists():
            run("find", group, "-depth", "-type", "d", "-exec", "rmdir", "{}", "+")


def configure_host(lab: Lab, host: str) -> None:
    etc, upper = lab.root(host) / "etc", lab.root(host) / "host/upper"
    shutil.rmtree(etc / "ceilometer")
    for name in "work", "root", "upper/var/lib/apt/lists":
        (upper.parent / name).mkdir(parents=True)
    write(upper / "etc/hostname", host + "\n")
    write(upper / "etc/machine-id", stable_uuid(host).hex + "\n")
    shutil.copy(etc / "hosts", upper / "etc")
    write(upper / "root/.ssh/authorized_keys", (lab.run / "ssh_key.pub").read_text(), 0o600)
    # The machines have no firmware, from which the unit would copy the system UUID.
    write(upper / "etc/lab-system-uuid", f"{stable_uuid(host)}\n")
    write(upper / "etc/systemd/system/ceilometer-polling-ha.service.d/firmware.conf",
          "[Service]\nExecStartPre=+/usr/bin/install -m 0444 /etc/lab-system-uuid "
          "%t/ceilometer-polling-ha/system_uuid\n")
    if host == CONTROL_PLANE:
        write(upper / "usr/local/bin/docker", DOCKER, 0o755)
        (upper / CONTAINER[1:]).mkdir()
        for name in "bin", "lib", "lib64":
            (upper / CONTAINER[1:] / name).symlink_to(f"usr/{name}")
    if host in NODES:
        # Nova's directory is a named volume, which only root may reach.
        (upper / NOVA_VOLUME[1:]).mkdir(parents=True)
        (upper / "var/lib/docker").chmod(0o710)
        # QEMU gets the monitors from Cinder, and the key from libvirt.
        shutil.rmtree(etc / "ceph")
        # A machine mounts only the directories that exist when it boots.
        (etc / "sasl2").mkdir()


def copy_ceph_files(lab: Lab) -> None:
    """To the places in kolla-ansible's guide to external Ceph. Like cephadm's, this ceph.conf is minimal."""
    ceph, keyring = lab.root(CONTROL_PLANE) / "etc/ceph", f"ceph.client.{CEPH_USER}.keyring"
    lines = re.findall(r"^(?:fsid|mon_host) .*", (ceph / "ceph.conf").read_text(), re.MULTILINE)
    for directory in "cinder", "glance":
        write(lab.kolla / "config" / directory / "ceph.conf", "\n".join(["[global]", *lines, ""]))
    for directory in "cinder/cinder-volume", "glance", "nova":
        write(lab.kolla / "config" / directory / keyring, (ceph / keyring).read_text(), 0o600)


def configure(lab: Lab) -> None:
    """Writes the hosts' files, and /etc/kolla of the deployment host as DIR/run/kolla."""
    if not (INSTALLED / "debian.txt").exists():
        raise Failed("run scripts/install-kolla-parts first")
    run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", lab.run / "ssh_key")
    for host in HOSTS:
        configure_host(lab, host)
    names = re.findall(r"^(\w+):", (ANSIBLE.parent / "etc_examples/kolla/passwords.yml").read_text(), re.MULTILINE)
    passwords = {name: f"{name}-s3cret" for name in names} | PASSWORDS
    for name, values in ("globals.yml", GLOBALS), ("passwords.yml", passwords):
        write(lab.kolla / name, "".join(f"{key}: {json.dumps(value)}\n" for key, value in values.items()), 0o600)
    copy_ceph_files(lab)
    (lab.kolla / "config/ceilometer-ha").mkdir()
    # kolla-ansible's own inventory, with its first groups filled in.
    sample = (ANSIBLE / "inventory/multinode").read_text()
    members = {"control": CONTROLLERS, "compute": NODES, "network": [], "monitoring": [], "storage": []}
    groups = [f"[{group}]\n" + "".join(f"{it} ansible_host={address(it)}\n" for it in hosts)
              for group, hosts in members.items()]
    rest = sample[sample.index("[deployment]"):]
    for group in "mariadb", "rabbitmq":
        rest = rest.replace(f"[{group}:children]\ncontrol", f"[{group}]\n{CONTROL_PLANE}")
    write(lab.kolla / "multinode", "\n".join([*groups, rest]))


def ssh_options(lab: Lab) -> list[str]:
    return ["-F", "/dev/null", "-i", str(lab.run / "ssh_key"), "-o", "UserKnownHostsFile=/dev/null",
            "-o", "StrictHostKeyChecking=no", "-o", "LogLevel=ERROR", "-o", "BatchMode=yes"]


def ssh(lab: Lab, host: str, words: list[str]) -> list[str]:
    return ["ssh", *ssh_options(lab), f"root@{address(host)}", *words]


def environment(lab: Lab) -> list[str]:
    """The prefix of a command that runs kolla-ansible or Ansible with this cloud's files."""
    variables = {"PATH": f"{INSTALLED}/venv/bin:/usr/bin:/bin", "HOME": lab.run / "home", "TMPDIR": "/tmp",
                 "KOLLA_CONFIG_PATH": lab.kolla, "ANSIBLE_PIPELINING": "true",
                 "ANSIBLE_PYTHON_INTERPRETER": "/usr/bin/python3",
                 "ANSIBLE_SSH_COMMON_ARGS": shlex.join(ssh_options(lab))}
    (lab.run / "home").mkdir(exist_ok=True)
    return ["env", f"--chdir={lab.kolla}", *(f"{name}={value}" for name, value in variables.items())]
