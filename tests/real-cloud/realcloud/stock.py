"""Renders the installed kolla-ansible's own templates and defaults for this cloud's inventory and globals."""
import json
import shutil
from dataclasses import dataclass
from pathlib import Path

from . import kolla
from .api import Json
from .layout import CONTROL_PLANE, CONTROLLERS, NODES, Failed, Lab, run, write

ROLES = ["cinder", "glance", "keystone", "loadbalancer", "mariadb", "neutron", "nova", "nova-cell", "placement"]


@dataclass(frozen=True)
class File:
    """A file below /etc/kolla of these hosts, and the role that has its template."""
    path: str
    role: str
    hosts: list[str]

    def template(self) -> Path:
        return kolla.ANSIBLE / "roles" / self.role / "templates" / f"{Path(self.path).name}.j2"


FILES = [
    File("mariadb/galera.cnf", "mariadb", [CONTROL_PLANE]),
    File("keystone/keystone.conf", "keystone", CONTROLLERS),
    File("placement-api/placement.conf", "placement", CONTROLLERS),
    File("glance-api/glance-api.conf", "glance", CONTROLLERS),
    File("neutron-server/neutron.conf", "neutron", CONTROLLERS),
    File("cinder-api/cinder.conf", "cinder", CONTROLLERS),
    File("nova-api/nova.conf", "nova", CONTROLLERS),
    *(File(f"nova-compute/{name}", "nova-cell", NODES) for name in ("nova.conf", "auth.conf")),
    *(File(f"nova-libvirt/{name}", "nova-cell", NODES) for name in ("libvirtd.conf", "sasl.conf", "auth.conf"))]


def read(lab: Lab) -> Json:
    """The results that stock.yml lists."""
    return dict(json.loads((lab.run / "stock/results.json").read_text()))


def catalog(lab: Lab) -> list[Json]:
    return [service for service in read(lab)["services"] if service.get("enabled", True)]


def render(lab: Lab) -> None:
    work = lab.run / "stock"
    # Ansible reads these in the order of their names, so the roles' defaults have the lowest precedence, as usual.
    shutil.copytree(kolla.ANSIBLE / "group_vars", work / "group_vars", dirs_exist_ok=True)
    for role in ROLES:
        shutil.copy(kolla.ANSIBLE / f"roles/{role}/defaults/main.yml", work / f"group_vars/all/0-{role}.yml")
    shutil.copy(lab.kolla / "multinode", work)
    templates = {host: {it.path: str(it.template()) for it in FILES if host in it.hosts} for host in kolla.HOSTS}
    for node in NODES:
        templates[node]["nova-compute/config.json"] = f"{kolla.ANSIBLE}/roles/nova-cell/templates/nova-compute.json.j2"
    variables = {"lab_templates": templates, "lab_ansible": str(kolla.ANSIBLE), "CONFIG_DIR": str(lab.kolla)}
    write(work / "variables.json", json.dumps(variables))
    run(*kolla.environment(lab), f"ANSIBLE_FILTER_PLUGINS={kolla.ANSIBLE}/filter_plugins",
        "ANSIBLE_DISPLAY_OK_HOSTS=false", "ansible-playbook",
        "-i", work / "multinode", "-e", "@globals.yml", "-e", "@passwords.yml", "-e", f"@{work}/variables.json",
        Path(__file__).with_suffix(".yml"))
    check(read(lab))


def check(results: Json) -> None:
    """Fails if kolla-ansible no longer matches what the lab leaves out."""
    if not results["has_proxysql"]:
        raise Failed("kolla-ansible no longer enables ProxySQL, so the lab needs MariaDB on the virtual IP address")
    if "/etc/ceph" in results["files"][NODES[0]]["nova-compute/config.json"]:
        raise Failed("kolla-ansible now gives compute nodes Ceph's files, but the lab does not")
