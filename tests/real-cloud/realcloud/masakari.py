"""Runs Masakari's API and engine with their default settings. It has no monitors and no fencing."""
import shutil
from datetime import datetime, timezone

from . import services
from .api import CATALOG, Client, url
from .bringup import wait_for_apis
from .layout import CONTROL_PLANE, NODES, Lab, wait_for
from .machines import run_on

SERVICE, SEGMENT = "instance-ha", "lab"


def start(lab: Lab) -> None:
    shutil.copy(lab.masakari / "etc/masakari/api-paste.ini", lab.root(CONTROL_PLANE) / "etc/masakari")
    run_on(lab, CONTROL_PLANE, "sh", "-ec", f"""
        mariadb -e 'CREATE DATABASE IF NOT EXISTS masakari'
        PYTHONPATH={lab.masakari} {lab.masakari}/bin/masakari-manage db sync""")
    services.start(lab, CONTROL_PLANE, "masakari-api", "masakari-engine")
    wait_for_apis(SERVICE)
    client = Client()
    if not client.get(SERVICE, "/segments")["segments"]:
        segment = {"name": SEGMENT, "service_type": "compute", "recovery_method": "auto"}
        client.request("POST", SERVICE, "/segments", {"segment": segment})
        for node in NODES:
            host = {"name": node, "type": "compute", "control_attributes": "SSH"}
            client.request("POST", SERVICE, hosts_path(client), {"host": host})


def register() -> None:
    """Adds Masakari to Keystone's catalog, where the product finds it."""
    client = Client()
    service = client.create("identity", "service", type=SERVICE, name=CATALOG[SERVICE][0])
    for interface in "public", "internal":
        client.create("identity", "endpoint", service_id=service, interface=interface, region_id="RegionOne",
                      url=url(SERVICE))


def hosts_path(client: Client) -> str:
    return f"/segments/{client.get(SERVICE, '/segments')['segments'][0]['uuid']}/hosts"


def notify(node: str) -> None:
    """Sends what the host monitor would send once Pacemaker had noticed the failure."""
    Client().request("POST", SERVICE, "/notifications", {"notification": {
        "type": "COMPUTE_HOST", "hostname": node, "generated_time": datetime.now(timezone.utc).isoformat(),
        "payload": {"event": "STOPPED", "cluster_status": "OFFLINE", "host_status": "NORMAL"}}})


def end_maintenance(node: str) -> None:
    """Masakari refuses this while it still works on the notification."""
    client = Client()
    path = hosts_path(client)
    host = next(it["uuid"] for it in client.get(SERVICE, path)["hosts"] if it["name"] == node)
    wait_for("Masakari", lambda: client.request("PUT", SERVICE, f"{path}/{host}", {"host": {"on_maintenance": False}}))
