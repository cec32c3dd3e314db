"""Gives the hosts kolla-ansible's files, and the lab's services the settings in them that the product depends on."""
import re
import shutil
from configparser import ConfigParser
from dataclasses import dataclass
from io import StringIO
from pathlib import Path

from . import stock
from .api import Client
from .layout import CONTROL_PLANE, DOMAIN, NODES, Lab, run, write

# These patterns match SECTION.OPTION. Such an option has kolla-ansible's value, or is unset if it has none.
# The lab has no memcached.
OPENSTACK = (r"(keystone_authtoken|service_user|oslo_middleware|nova|cinder|neutron|placement|glance|libvirt)"
             r"\.(?!memcache)|DEFAULT\.(glance_|public_endpoint)")
# Not Galera, the container's paths, or the gigabytes of buffers.
MARIADB = r"mysqld\.(?!wsrep_|basedir|log_error|innodb_\w+_size)"


@dataclass(frozen=True)
class Consumer:
    """The lab's service that stands for a container, and its file below /etc."""
    service: str
    path: str
    adopted: str = OPENSTACK


# In the order of their restarts.
CONSUMERS = {
    "mariadb/galera.cnf": Consumer("mariadb", "mysql/my.cnf", MARIADB),
    "keystone/keystone.conf": Consumer("keystone", "keystone/keystone.conf"),
    "placement-api/placement.conf": Consumer("placement", "placement/placement.conf"),
    "glance-api/glance-api.conf": Consumer("glance", "glance/glance-api.conf"),
    "neutron-server/neutron.conf": Consumer("neutron-api", "neutron/neutron.conf"),
    "cinder-api/cinder.conf": Consumer("cinder-api", "cinder/cinder.conf"),
    "nova-api/nova.conf": Consumer("nova-api", "nova/nova.conf"),
    "nova-compute/nova.conf": Consumer("nova-compute", "nova/nova.conf")}

Options = dict[tuple[str, str], str | None]


def ini_parser() -> ConfigParser:
    """As in oslo.config, other sections inherit nothing from [DEFAULT]."""
    return ConfigParser(interpolation=None, strict=False, allow_no_value=True, default_section="", delimiters="=")


def parse(text: str) -> Options:
    parser = ini_parser()
    parser.read_string(text)
    return {(section, name): value for section in parser.sections() for name, value in parser[section].items()}


def unparse(options: Options) -> str:
    parser, text = ini_parser(), StringIO()
    for (section, name), value in options.items():
        parser.read_dict({section: {name: value}})
    parser.write(text)
    return text.getvalue()


def overrides(lab: Lab, host: str, path: str) -> Options:
    """The operator's options, from the files that kolla-ansible merges into this one."""
    container, name = path.split("/")
    project = container.partition("-")[0]
    common = [name] if project == "mariadb" else ["global.conf", f"{project}.conf", f"{project}/{container}.conf"]
    files = [lab.kolla / "config" / it for it in [*common, f"{project}/{host}/{name}"]]
    return parse("\n".join(it.read_text() for it in files if it.exists()))


def update_consumer(lab: Lab, host: str, consumer: Consumer, theirs: Options, custom: Options) -> bool:
    """Returns whether the file changed."""
    target = lab.root(host) / "etc" / consumer.path
    if not (original := target.with_suffix(".original")).exists():
        shutil.copy(target, original)
    ours = parse(original.read_text())
    adopted = {key for key in ours | theirs if re.match(consumer.adopted, ".".join(key))}
    text = unparse({key: ours[key] for key in ours if key not in adopted}
                   | {key: theirs[key] for key in theirs if key in adopted} | custom)
    has_changed = text != target.read_text()
    write(target, text)
    return has_changed


def files(lab: Lab) -> list[tuple[str, str]]:
    """Writes the hosts' and the services' files. Returns the machine and name of each service whose file changed."""
    changed = []
    for host, texts in stock.read(lab)["files"].items():
        for path in filter(texts.__contains__, CONSUMERS):
            theirs, custom = parse(texts[path]), overrides(lab, host, path)
            texts[path] = unparse(theirs | custom)
            if host in [CONTROL_PLANE, *NODES] and update_consumer(lab, host, CONSUMERS[path], theirs, custom):
                changed.append((host, CONSUMERS[path].service))
        for path, text in texts.items():
            write(target := lab.root(host) / "host/kolla" / path, text, 0o660)
            target.parent.chmod(0o770)
    return changed


def libvirt(lab: Lab, node: str) -> None:
    results, etc = stock.read(lab), lab.root(node) / "etc"
    texts = {Path(path).name: text for path, text in results["files"][node].items() if path.startswith("nova-libvirt")}
    merged = (etc / "libvirt/libvirtd.conf").read_text() + texts["libvirtd.conf"]
    options = dict(re.findall(r"^(\w+) = (.*)", merged, re.MULTILINE))
    write(etc / "libvirt/libvirtd.conf", "".join(f"{name} = {value}\n" for name, value in options.items()))
    (lab.root(node) / "var/log/kolla/libvirt").mkdir(parents=True, exist_ok=True)
    write(etc / "sasl2/libvirt.conf", texts["sasl.conf"])
    # Nova logs in with it, and so does libvirtd at the target of a live migration.
    write(etc / "libvirt/auth.conf", texts["auth.conf"], 0o600)
    user, password = results["sasl_login"]
    for realm in node, f"{node}.{DOMAIN}":
        run("saslpasswd2", "-c", "-p", "-u", realm, "-f", etc / "libvirt/passwd.db", user, stdin=password)


def catalog(lab: Lab, client: Client) -> None:
    """Replaces the whole catalog, including the entry from Keystone's bootstrap."""
    for old in client.get("identity", "/services")["services"]:
        client.request("DELETE", "identity", f"/services/{old['id']}")
    for entry in stock.catalog(lab):
        service = client.create("identity", "service", type=entry["type"], name=entry["name"])
        for endpoint in entry["endpoints"]:
            client.create("identity", "endpoint", service_id=service, region_id="RegionOne", **endpoint)


def service_users(lab: Lab, client: Client) -> None:
    results = stock.read(lab)
    users = {it["user"]: client.create("identity", "user", name=it["user"], password=it["password"])
             for it in results["users"]}
    projects, roles = ({it["name"]: it["id"] for it in client.get("identity", f"/{kind}")[kind]}
                       for kind in ("projects", "roles"))
    for it in results["users"] + results["roles"]:
        client.request("PUT", "identity",
                       f"/projects/{projects[it['project']]}/users/{users[it['user']]}/roles/{roles[it['role']]}")
