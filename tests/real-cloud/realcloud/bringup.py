"""Starts the cloud, from inside the rack. Finished steps are skipped, so `up` can be repeated or extended."""
import fcntl
import json
import shutil
import socket
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

from . import adopt, kolla, machines, proxy, rabbitmq, services, stock
from .api import CATALOG, ENCRYPTED_TYPE, IMAGE, NETWORK_NAME, TENANT, Client, url
from .configure import FSID, monitor_address
from .galera import galera
from .layout import (CONTROL_PLANE, MACHINES, NODES, RACK, STORAGE, Failed, Lab, address, run, stable_uuid, timed,
                     wait_for, write)
from .machines import run_on

POOLS = ["images", "vms", "volumes"]
FLAVORS: dict[str, dict[str, Any]] = {
    "tiny": {}, "small": {"ram": 144}, "swap": {"swap": 16}, "scratch": {"swap": 16, "OS-FLV-EXT-DATA:ephemeral": 1}}
SCHEMA_SCRIPTS = [
    """
    nova-manage api_db sync
    nova-manage cell_v2 map_cell0
    nova-manage db sync
    nova-manage cell_v2 create_cell --name cell1
    placement-manage db sync
    cinder-manage db sync
    glance-manage db_sync
    """, f"""
    keystone-manage db_sync
    keystone-manage bootstrap --bootstrap-password admin --bootstrap-region-id RegionOne \\
        --bootstrap-public-url {url("identity")} --bootstrap-internal-url {url("identity")}
    neutron-db-manage --config-file /etc/neutron/neutron.conf upgrade heads
    """]


def wait_for_port(port: int) -> None:
    def accepts() -> bool:
        with socket.create_connection((address(CONTROL_PLANE), port), timeout=5):
            return True

    wait_for(f"port {port} of {CONTROL_PLANE}", accepts)


def wait_for_apis(*names: str) -> None:
    for name in names:
        wait_for_port(CATALOG[name][1])


def hardware(lab: Lab) -> None:
    for machine in MACHINES:
        machines.power_on(lab, machine)
    for machine in MACHINES:
        machines.wait_for_boot(lab, machine)
    services.start(lab, RACK, "witness", "pinger", "webhook", *(f"bmc-{node}" for node in NODES))


def ceph(lab: Lab) -> None:
    monitors = " ".join(f"--addv {host} '{monitor_address(host)}'" for host in lab.ceph_hosts)
    for host in lab.ceph_hosts:
        run_on(lab, host, "sh", "-ec", f"""
            mkdir -p /run/ceph /var/lib/ceph/mon
            monmaptool --create --clobber --enable-all-features --fsid {FSID} {monitors} /run/monmap
            ceph-mon --mkfs --id {host} --monmap /run/monmap --keyring /var/lib/ceph/first.keyring""")
        services.start(lab, host, "ceph-mon")
    for number, host in enumerate(lab.ceph_hosts):
        uuid = str(stable_uuid(f"osd-{number}"))
        run_on(lab, STORAGE, "ceph", "osd", "new", uuid, str(number))
        run_on(lab, host, "ceph-osd", "--mkfs", "--no-mon-config", "--id", str(number), "--osd-uuid", uuid)
        services.start(lab, host, "ceph-osd")
    # Nova needs the manager: without it, `ceph df` lists no pools.
    services.start(lab, STORAGE, "ceph-mgr")
    for pool in POOLS:
        run_on(lab, STORAGE, "ceph", "osd", "pool", "create", pool, "1")
        run_on(lab, STORAGE, "ceph", "osd", "pool", "application", "enable", pool, "rbd")

    def has_statistics() -> bool:
        pools = json.loads(run_on(lab, STORAGE, "ceph", "df", "--format=json"))["pools"]
        return {pool["name"] for pool in pools if pool["stats"]["max_avail"]} >= set(POOLS)

    wait_for("Ceph's pools", has_statistics, period=3)


def start_mariadb(lab: Lab) -> None:
    services.start(lab, CONTROL_PLANE, "mariadb")
    wait_for("MariaDB", lambda: run_on(lab, CONTROL_PLANE, "mariadb", "-e", "SELECT 1"))


def create_schemas(lab: Lab) -> None:
    run_on(lab, CONTROL_PLANE, "mariadb-install-db", "--skip-test-db")
    start_mariadb(lab)
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda script: run_on(lab, CONTROL_PLANE, "sh", "-ec", script), SCHEMA_SCRIPTS))
    services.stop(lab, CONTROL_PLANE, "mariadb")


def databases(lab: Lab) -> None:
    """Creates the schemas on the first start, and copies them on later ones."""
    data = lab.root(CONTROL_PLANE) / "var/lib/mysql"
    rabbitmq.start_first(lab)
    run_on(lab, CONTROL_PLANE, "keystone-manage", "fernet_setup", "--keystone-user=root", "--keystone-group=root")
    with lab.schemas.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if lab.schemas.exists():
            shutil.copytree(lab.schemas, data)
        else:
            create_schemas(lab)
            shutil.copytree(data, lab.schemas.with_suffix(".new"), dirs_exist_ok=True).rename(lab.schemas)
    start_mariadb(lab)
    # The shared schemas name the broker of the lab that has created them.
    broker_url = rabbitmq.transport_url(lab, "guest:guest")
    run_on(lab, CONTROL_PLANE, "mariadb", "-e",
           f"UPDATE nova_api.cell_mappings SET transport_url = '{broker_url}' WHERE name = 'cell1'")
    rabbitmq.start_others(lab)


def identity(lab: Lab) -> None:
    services.start(lab, CONTROL_PLANE, "keystone")
    wait_for_apis("identity")
    client = Client()
    for role in "evacuator", "key-reader":
        client.create("identity", "role", name=role)
    roles = {role["name"]: role["id"] for role in client.get("identity", "/roles")["roles"]}
    projects = {name: client.create("identity", "project", name=name) for name in ("service", "ha", TENANT)}
    users = {name: client.create("identity", "user", name=name, password=name) for name in ("service", "decider")}
    users["admin"] = client.get("identity", "/users?name=admin")["users"][0]["id"]
    for user, project, role in [("service", "service", "admin"), ("service", "service", "service"),
                                ("admin", TENANT, "admin")]:
        client.request("PUT", "identity", f"/projects/{projects[project]}/users/{users[user]}/roles/{roles[role]}")


def catalog(lab: Lab) -> None:
    client = Client()
    # `lab masakari start` adds Masakari. The product acts on no host while it is listed and does not answer.
    for kind in CATALOG.keys() - {"identity", "instance-ha"}:
        service = client.create("identity", "service", type=kind, name=CATALOG[kind][0])
        for interface in "public", "internal":
            client.create("identity", "endpoint", service_id=service, interface=interface, region_id="RegionOne",
                          url=url(kind))


def control_plane(lab: Lab) -> None:
    if lab.ovn.exists():
        services.start(lab, CONTROL_PLANE, "ovn-nb", "ovn-sb", "ovn-northd")
        for port in 6641, 6642:
            wait_for_port(port)
    services.start(lab, CONTROL_PLANE, "placement", "glance", "neutron-api", "nova-api")
    wait_for_apis("placement")
    services.start(lab, CONTROL_PLANE, "nova-conductor", "nova-scheduler")
    wait_for_apis("image", "network", "compute")
    client = Client(project=TENANT)
    client.request("POST", "image", "/v2/images", {
        "id": IMAGE, "name": "journal", "disk_format": "raw", "container_format": "bare", "visibility": "private",
        # The guest ignores the power button.
        "os_shutdown_timeout": "1"})
    client.request("PUT", "image", f"/v2/images/{IMAGE}/file", lab.image.read_bytes())
    for name, extra in FLAVORS.items():
        client.create("compute", "flavor", id=name, name=name, **{"vcpus": 1, "ram": 128, "disk": 1} | extra)


def compute(lab: Lab) -> None:
    for node in NODES:
        services.start(lab, node, "virtlogd", "libvirtd", "nova-compute")
    client = Client()
    wait_for("the compute nodes in Placement", lambda: len(NODES) == len(client.get(
        "placement", "/resource_providers?resources=VCPU:1")["resource_providers"]), period=3)
    run_on(lab, CONTROL_PLANE, "nova-manage", "cell_v2", "discover_hosts")


def product(lab: Lab) -> None:
    run_on(lab, CONTROL_PLANE, "ceilometer-collector-ha", "dbsync")
    for controller in lab.controllers:
        services.start(lab, controller, "collector", "agent")
    for node in NODES:
        services.start(lab, node, "agent")


def restart(lab: Lab, machine: str, service: str) -> None:
    """Returns when the service answers or, for nova-compute, reports."""
    def last_report() -> str:
        return str(Client().get("compute", f"/os-services?host={machine}")["services"][0]["updated_at"])

    services.stop(lab, machine, service)
    if service == "mariadb":
        start_mariadb(lab)
    elif service == "nova-compute":
        before = last_report()
        services.start(lab, machine, service)
        wait_for(f"{service} on {machine}", lambda: last_report() != before, period=3)
    else:
        services.start(lab, machine, service)
        wait_for_apis(*(kind for kind, (name, _, _) in CATALOG.items() if name == service.removesuffix("-api")))


def reconfigure(lab: Lab) -> None:
    """Stands for `kolla-ansible reconfigure`. A service that is not running gets its settings when it starts."""
    if not lab.kolla.exists():
        raise Failed("the lab was started without --kolla")
    for machine, service in adopt.files(lab):
        if machines.pid_of(lab, machine) and (lab.root(machine) / "services" / service).exists():
            with timed(f"{service} on {machine}"):
                restart(lab, machine, service)


def kolla_settings(lab: Lab) -> None:
    """Comes after `databases`, so that nothing of this gets into the schemas that all labs share."""
    stock.render(lab)
    write(lab.kolla / "clouds.yaml", stock.read(lab)["clouds"], 0o600)
    for node in NODES:
        adopt.libvirt(lab, node)
    reconfigure(lab)
    run_on(lab, CONTROL_PLANE, "mariadb", stdin="GRANT ALL ON *.* TO root@'%' "
           f"IDENTIFIED BY '{kolla.PASSWORDS['database_password']}' WITH GRANT OPTION")
    proxy.configure(lab)
    services.start(lab, RACK, "haproxy")


def kolla_catalog(lab: Lab) -> None:
    client = Client()
    adopt.catalog(lab, client)
    adopt.service_users(lab, client)


def hosts(lab: Lab) -> None:
    for host in kolla.HOSTS:
        services.start(lab, host, "host")
    for host in kolla.HOSTS:
        wait_for(f"sshd on {host}", partial(run, *kolla.ssh(lab, host, ["hostname"])))


def volumes(lab: Lab) -> None:
    services.start(lab, CONTROL_PLANE, "cinder-api", "cinder-scheduler", "cinder-volume")
    wait_for_apis("block-storage")
    client = Client()
    wait_for("Cinder's pool", lambda: client.get("block-storage", "/scheduler-stats/get_pools")["pools"], period=3)
    # The soak and the benchmark need more than a project's default of ten volumes.
    client.request("PUT", "block-storage", "/os-quota-class-sets/default", {"quota_class_set": {"volumes": -1}})


def networks(lab: Lab) -> None:
    services.start(lab, CONTROL_PLANE, "neutron-maintenance" if lab.ovn.exists() else "neutron-rpc-server")
    for node in NODES:
        services.start(lab, node, "ovsdb", "vswitchd", "raise-taps", services.network_agent(lab))
    client = Client()
    wait_for("Neutron's agents", lambda: len(client.get("network", "/v2.0/agents")["agents"]) == len(NODES), period=3)
    provider = {"provider:network_type": "flat", "provider:physical_network": "physical"}
    network = client.create("network", "network", "/v2.0", name=NETWORK_NAME, shared=True, **provider)
    client.create("network", "subnet", "/v2.0", network_id=network, ip_version=6, cidr="2001:db8::/64",
                  enable_dhcp=False)


def backups(lab: Lab) -> None:
    services.start(lab, CONTROL_PLANE, "cinder-backup")
    client = Client()
    wait_for("Cinder's backup service",
             lambda: client.get("block-storage", "/os-services?binary=cinder-backup")["services"], period=3)


def keys(lab: Lab) -> None:
    run_on(lab, CONTROL_PLANE, "barbican-manage", "db", "upgrade")
    services.start(lab, CONTROL_PLANE, "barbican")
    wait_for_apis("key-manager")
    client = Client()
    created = client.request("POST", "block-storage", "/types", {"volume_type": {"name": ENCRYPTED_TYPE}})
    encryption = {"provider": "luks", "cipher": "aes-xts-plain64", "key_size": 256, "control_location": "front-end"}
    client.request("POST", "block-storage", f"/types/{created['volume_type']['id']}/encryption",
                   {"encryption": encryption})


Steps = list[Callable[[Lab], None]]
STEPS: Steps = [hardware, ceph, databases, identity, catalog, control_plane, compute, product, volumes, networks]
CONVERGED_STEPS: Steps = [hardware, ceph, galera, *STEPS[2:]]
KOLLA_STEPS: Steps = [hardware, ceph, databases, kolla_settings, identity, kolla_catalog, control_plane, compute, hosts,
                      volumes, networks]


def bring_up(lab: Lab, has_barbican: bool, is_kolla: bool) -> None:
    (lab.run / "done").mkdir(exist_ok=True)
    steps = KOLLA_STEPS if is_kolla else CONVERGED_STEPS if lab.converged.exists() else STEPS
    for step in steps + [keys] * has_barbican + [backups] * lab.for_soak.exists():
        if not (marker := lab.run / "done" / step.__name__).exists():
            with timed(step.__name__):
                step(lab)
            marker.touch()


def reset_product(lab: Lab, with_deciders: bool = True) -> None:
    """Restarts the product with an empty database, so that earlier fences no longer close the decider's gates."""
    lab.record("reset-product", RACK)
    for controller in lab.controllers:
        services.stop(lab, controller, "decider", "agent", "collector")
    run_on(lab, lab.database_hosts[0], "mariadb", "-e", "DROP DATABASE ceilometer; CREATE DATABASE ceilometer")
    for node in NODES:
        services.stop(lab, node, "agent")
    product(lab)
    for controller in lab.controllers if with_deciders else []:
        services.start(lab, controller, "decider")
