"""The steps of docs/guide/runbooks.md that an incident's message names, but does not spell out."""
from .. import machines
from ..api import HOST, Client
from ..layout import CONTROL_PLANE, Lab, wait_for
from . import owners

CONNECTOR = "/var/tmp/connector.json"


def remove_domain(lab: Lab, host: str, domain: str) -> str:
    ports = f"virsh domiflist {domain} | grep -o 'tap[^ ]*' | xargs -rn1 ovs-vsctl --if-exists del-port"
    return machines.run_on(lab, host, "sh", "-c", f"{ports}; virsh destroy {domain}; virsh undefine --nvram {domain}")


def refresh_attachments(lab: Lab, volume: str) -> str:
    """Refreshes all attachments of the instance that has this volume."""
    # Not the owner's user, or the stop would count as the owner's wish and excuse a guest that stays down.
    client = Client("service", "service")
    server = next(server for server in client.servers()
                  if volume in (attached["id"] for attached in server["os-extended-volumes:volumes_attached"]))
    uuid = server["id"]
    if server["status"] != "SHUTOFF":
        owners.perform(client, "stop", uuid, None)
        wait_for(f"{uuid} to stop", lambda: client.get("compute", f"/servers/{uuid}")["server"]["status"] == "SHUTOFF")
    manage = ["nova-manage", "volume_attachment"]
    connector = machines.run_on(lab, server[HOST], *manage, "get_connector", "--json")
    machines.run_on(lab, CONTROL_PLANE, "tee", CONNECTOR, stdin=connector)
    outputs = [machines.run_on(lab, CONTROL_PLANE, *manage, "refresh", uuid, attached["id"], CONNECTOR)
               for attached in server["os-extended-volumes:volumes_attached"]]
    owners.perform(client, "start", uuid, None)
    return "".join(outputs)
