"""The services that machines can run, as shell scripts for their init."""
import shlex

from . import kolla, machines
from .api import CATALOG
from .layout import CONTROL_PLANE, DECIDER_GID, NODES, RACK, SERVICE_UID, SOURCE, Failed, Lab, address, wait_for, write

UNPRIVILEGED = f"setpriv --reuid={SERVICE_UID} --regid={SERVICE_UID} --clear-groups"
SIGNALS = {"kill": "KILL", "pause": "STOP", "resume": "CONT"}

OVSDB = """
mkdir -p /run/openvswitch /var/lib/openvswitch /var/log/openvswitch
database=/var/lib/openvswitch/conf.db
[ -e $database ] || ovsdb-tool create $database
exec ovsdb-server $database --remote=punix:/run/openvswitch/db.sock --remote=ptcp:6640:127.0.0.1
"""
VSWITCHD = """
ovs-vsctl --retry --no-wait -- init -- --may-exist add-br br-tenant -- set bridge br-tenant datapath_type=netdev \\
    -- --may-exist add-port br-tenant tenant
exec ovs-vswitchd
"""
# The userspace datapath makes a new port promiscuous by writing back cached flags, which can undo libvirt's raising
# of the tap device. The kernel's datapath, which real clouds use, has no such race.
RAISE_TAPS = """
ip -oneline monitor link | while read -r _ name flags _; do
    case $name$flags in
        *,UP*) ;;
        tap*PROMISC*) ip link set "${name%:}" up || true ;;
    esac
done
"""
OVN_DATABASE = """
mkdir -p /run/ovn /var/lib/ovn
database=/var/lib/ovn/{name}.db
[ -e $database ] || ovsdb-tool create $database /usr/share/ovn/ovn-{name}.ovsschema
exec ovsdb-server $database --unixctl=/run/ovn/{name}.ctl --remote=punix:/run/ovn/ovn{name}_db.sock --remote=ptcp:{port}
"""
OVN_CONTROLLER = f"""
mkdir -p /run/ovn
ovs-vsctl --retry --no-wait set open . external_ids:system-id=$(hostname) external_ids:hostname=$(hostname) \\
    external_ids:ovn-remote=tcp:{address(CONTROL_PLANE)}:6642 external_ids:ovn-encap-type=geneve \\
    external_ids:ovn-encap-ip=$(hostname -i) external_ids:ovn-bridge-mappings=physical:br-tenant \\
    external_ids:ovn-bridge-datapath-type=netdev
exec ovn-controller
"""
# Neutron's API finds its workers and its start time in files named after its parent, which is always the init here.
NEUTRON_API = "rm -f /var/tmp/neutron_*\nexport OS_NEUTRON_CONFIG_FILES=neutron.conf ASGI_WORKERS=1\n"
# Only the first start of the first member creates the cluster.
GALERA = """
if rm /var/lib/new-cluster 2>/dev/null; then set -- --wsrep-new-cluster; fi
exec mariadbd "$@"
"""


def scripts(lab: Lab) -> dict[str, str]:
    def api(service: str, module: str, *arguments: str) -> str:
        port = str(CATALOG[service][1])
        return "exec " + shlex.join([f"{lab.venv}/bin/python", "-P", f"{SOURCE}/realcloud/serve.py", module, port,
                                     *arguments])

    return {
        **kolla.scripts(lab),
        "witness": "exec " + shlex.join(lab.command("_witness")),
        "pinger": "exec " + shlex.join(lab.command("_pinger")),
        "webhook": "exec " + shlex.join(lab.command("_webhook")),
        **{f"bmc-{node}": f"cd {lab.root(RACK)}/bmc-{node}\nexec ipmi_sim -n -p -c lan.conf -f commands -s state"
           for node in NODES},
        "ceph-mon": "mkdir -p /run/ceph\nexec ceph-mon -d --id $(hostname)",
        "ceph-mgr": "exec ceph-mgr -d --id a",
        "ceph-osd": "set -- /var/lib/ceph/osd/*\nexec ceph-osd -d --id ${1##*-}",
        "mariadb": "exec mariadbd",
        "galera": GALERA,
        "rabbitmq": "exec rabbitmq-server",
        "keystone": api("identity", "keystone.wsgi.api"),
        "placement": api("placement", "placement.wsgi.api"),
        "glance": api("image", "glance.wsgi.api"),
        "neutron-api": NEUTRON_API + api("network", "neutron.wsgi.api"),
        "neutron-rpc-server": "export OS_NEUTRON_CONFIG_FILES=neutron.conf\nexec neutron-rpc-server",
        "nova-api": api("compute", "nova.wsgi.osapi_compute", str(lab.events)),
        "barbican": api("key-manager", "barbican.wsgi.api"),
        "masakari-api": f"export PYTHONPATH={lab.masakari}\n" + api("instance-ha", "masakari.wsgi.api"),
        "masakari-engine": f"export PYTHONPATH={lab.masakari}\nexec {lab.masakari}/bin/masakari-engine",
        "cinder-api": api("block-storage", "cinder.wsgi.api"),
        **{name: f"exec {name}" for name in [
            "nova-conductor", "nova-scheduler", "nova-compute", "cinder-scheduler", "cinder-volume", "cinder-backup",
            "virtlogd"]},
        "libvirtd": "exec libvirtd --listen",
        "ovsdb": OVSDB,
        "vswitchd": VSWITCHD,
        "raise-taps": RAISE_TAPS,
        "neutron-agent": "exec neutron-openvswitch-agent --config-file /etc/neutron/neutron.conf",
        "ovn-nb": OVN_DATABASE.format(name="nb", port=6641),
        "ovn-sb": OVN_DATABASE.format(name="sb", port=6642),
        "ovn-northd": "exec ovn-northd",
        "ovn-controller": OVN_CONTROLLER,
        "neutron-maintenance": "exec neutron-ovn-maintenance-worker --config-file /etc/neutron/neutron.conf",
        # The user and priority of the packaged unit.
        "agent": "export RUNTIME_DIRECTORY=/run/ceilometer-polling-ha\n"
                 f"exec nice -n -10 {UNPRIVILEGED} ceilometer-polling-ha",
        "collector": f"exec {UNPRIVILEGED} ceilometer-collector-ha",
        "decider": f"exec setpriv --regid={DECIDER_GID} --clear-groups compute-ha decide"}


def network_agent(lab: Lab) -> str:
    """The service that connects the ports on a node."""
    return "ovn-controller" if lab.ovn.exists() else "neutron-agent"


def network_server(lab: Lab) -> str:
    """The service of the control plane from which the nodes learn of their ports."""
    return "ovn-sb" if lab.ovn.exists() else "neutron-rpc-server"


def start(lab: Lab, machine: str, *names: str) -> None:
    """Starts the services now, and at each boot."""
    known = scripts(lab)
    for name in names:
        if name not in known:
            raise Failed(f"there is no service {name}; choose from {', '.join(known)}")
        write(lab.root(machine) / "services" / name, known[name] + "\n")


def send_signal(lab: Lab, machine: str, name: str, signal: str) -> None:
    """Signals the service and its workers. The machine's init restarts a service that has ended."""
    running = lab.root(machine) / "running" / name
    if not running.exists():
        raise Failed(f"{name} does not run on {machine}")
    # The shell's own `kill`, because that of procps takes a small process group's number for a signal.
    machines.run_on(lab, machine, "sh", "-c", f"kill -s {signal} -- -{running.read_text().strip()}")


def disable(lab: Lab, machine: str, name: str) -> None:
    """The machine's init then stops the service, and does not start it again."""
    (lab.root(machine) / "services" / name).unlink(missing_ok=True)


def stop(lab: Lab, machine: str, *names: str) -> None:
    """Stops the services, and keeps them from starting at a boot. The machine may be off."""
    root = lab.root(machine)
    for name in names:
        disable(lab, machine, name)

    def have_stopped() -> bool:
        return not machines.pid_of(lab, machine) or not any((root / "running" / name).exists() for name in names)

    wait_for(f"{', '.join(names)} to stop", have_stopped, 0.2)
