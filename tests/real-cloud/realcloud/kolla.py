"""Makes the cloud look as if kolla-ansible had deployed it, with nothing of the product installed.

Each controller and node also boots a Debian 13 with systemd and sshd. It shares the machine's network and power, but
not its files, so OpenStack and libvirt run beside it as kolla's containers do. The rack is the deployment host, and
has the virtual IP address with HAProxy in front of MariaDB.
"""
import hashlib
import json
import shlex
import shutil
from pathlib import Path

from .api import url
from .layout import (CONTROL_PLANE, CONTROLLERS, DOMAIN, NODES, PREFIXES, PROJECT, RACK, Failed, Lab, address, run,
                     stable_uuid, write)

INSTALLED = PROJECT / "target/kolla"
HOSTS = CONTROLLERS + NODES
VIP = f"{PREFIXES['mgmt']}.250"
PASSWORDS = {"database_password": "database-root-s3cret", "libvirt_sasl_password": "libvirt-sasl-s3cret"}
HAPROXY = f"""
listen mariadb
    mode tcp
    timeout connect 10s
    timeout client 3600s
    timeout server 3600s
    bind {VIP}:3306
    server {CONTROL_PLANE} {address(CONTROL_PLANE)}:3306
"""


def cgroup(lab: Lab) -> str:
    return "lab-" + hashlib.sha256(bytes(lab.dir)).hexdigest()[:12]


def scripts(lab: Lab) -> dict[str, str]:
    """Each boot gets a cgroup of its own, or the hosts' systemds would manage each other's services."""
    boot = f"""
        cd {lab.run}/$(hostname)/host
        mount -t overlay -o lowerdir={INSTALLED}/debian,upperdir=upper,workdir=work host root
        mount -t cgroup2 cgroup /sys/fs/cgroup
        group=/sys/fs/cgroup/{cgroup(lab)}/$(cat /proc/sys/kernel/random/uuid)
        mkdir -p $group
        echo $$ >$group/cgroup.procs
        exec systemd-nspawn --boot --register=no --keep-unit --console=pipe --directory=root --machine=$(hostname) \\
            --resolv-conf=off --capability=CAP_IPC_LOCK,CAP_SYS_NICE"""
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
    if host not in NODES:
        return
    for path in "nova/nova.conf", "ceph/ceph.conf":
        write(upper / "etc/kolla/nova-compute" / Path(path).name, (etc / path).read_text(), 0o660)
    (upper / "etc/kolla/nova-compute").chmod(0o770)
    libvirtd = etc / "libvirt/libvirtd.conf"
    write(libvirtd, libvirtd.read_text().replace('auth_tcp = "none"', 'auth_tcp = "sasl"'))
    write(etc / "sasl2/libvirt.conf", "mech_list: DIGEST-MD5\nsasldb_path: /etc/libvirt/passwd.db\n")
    for realm in host, f"{host}.{DOMAIN}":
        run("saslpasswd2", "-c", "-p", "-u", realm, "-f", etc / "libvirt/passwd.db", "nova",
            stdin=PASSWORDS["libvirt_sasl_password"])


def configure(lab: Lab) -> None:
    """Writes the hosts' files, and /etc/kolla of the deployment host as DIR/run/kolla."""
    if not (INSTALLED / "debian.txt").exists():
        raise Failed("run scripts/install-kolla-parts first")
    run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", lab.run / "ssh_key")
    for host in HOSTS:
        configure_host(lab, host)
    write(lab.root(RACK) / "haproxy.cfg", HAPROXY)
    with (lab.root(CONTROL_PLANE) / "etc/mysql/init.sql").open("a") as file:
        print(f"CREATE USER IF NOT EXISTS root@'%' IDENTIFIED BY '{PASSWORDS['database_password']}';\n"
              "GRANT ALL ON *.* TO root@'%' WITH GRANT OPTION;", file=file)
    directory = lab.run / "kolla"
    settings = {"kolla_internal_vip_address": VIP, "network_interface": "mgmt", "enable_prometheus": True,
                "enable_proxysql": False}
    login = {"auth_url": url("identity"), "username": "admin", "password": "admin", "project_name": "admin",
             "user_domain_name": "Default", "project_domain_name": "Default"}
    clouds = {"kolla-admin": {"auth": login}, "kolla-admin-internal": {"auth": login, "interface": "internal"}}
    for name, values in ("globals.yml", settings), ("passwords.yml", PASSWORDS), ("clouds.yaml", {"clouds": clouds}):
        write(directory / name, json.dumps(values, indent=1), 0o600)
    (directory / "config/ceilometer-ha").mkdir(parents=True)
    # kolla-ansible's own inventory, with its first groups filled in.
    sample = (INSTALLED / "venv/share/kolla-ansible/ansible/inventory/multinode").read_text()
    members = {"control": CONTROLLERS, "compute": NODES, "network": [], "monitoring": [], "storage": []}
    groups = [f"[{group}]\n" + "".join(f"{it} ansible_host={address(it)}\n" for it in hosts)
              for group, hosts in members.items()]
    rest = sample[sample.index("[deployment]"):].replace("[mariadb:children]\ncontrol", f"[mariadb]\n{CONTROL_PLANE}")
    write(directory / "multinode", "\n".join([*groups, rest]))


def ssh_options(lab: Lab) -> list[str]:
    return ["-F", "/dev/null", "-i", str(lab.run / "ssh_key"), "-o", "UserKnownHostsFile=/dev/null",
            "-o", "StrictHostKeyChecking=no", "-o", "LogLevel=ERROR", "-o", "BatchMode=yes"]


def ssh(lab: Lab, host: str, words: list[str]) -> list[str]:
    return ["ssh", *ssh_options(lab), f"root@{address(host)}", *words]


def command(lab: Lab, words: list[str]) -> list[str]:
    """Runs kolla-ansible with this cloud's files."""
    variables = {"PATH": f"{INSTALLED}/venv/bin:/usr/bin:/bin", "HOME": lab.run / "home", "TMPDIR": "/tmp",
                 "KOLLA_CONFIG_PATH": lab.run / "kolla", "ANSIBLE_PIPELINING": "true",
                 "ANSIBLE_PYTHON_INTERPRETER": "/usr/bin/python3",
                 "ANSIBLE_SSH_COMMON_ARGS": shlex.join(ssh_options(lab))}
    (lab.run / "home").mkdir(exist_ok=True)
    return ["env", f"--chdir={lab.run / 'kolla'}", *(f"{name}={value}" for name, value in variables.items()),
            "kolla-ansible", *words]
