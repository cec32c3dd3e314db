"""The steps of docs/guide/runbooks.md that an incident's message names, but does not spell out."""
from .. import machines, resources
from ..api import HOST, Client, Json
from ..layout import CONTROL_PLANE, Lab, wait_for
from . import owners

CONNECTOR = "/var/tmp/connector.json"


def remove_domain(lab: Lab, host: str, domain: str) -> str:
    ports = f"virsh domiflist {domain} | grep -o 'tap[^ ]*' | xargs -rn1 ovs-vsctl --if-exists del-port"
    return machines.run_on(lab, host, "sh", "-c", f"{ports}; virsh destroy {domain}; virsh undefine --nvram {domain}")


def server_with(client: Client, volume: str) -> Json:
    return next(server for server in client.servers()
                if volume in (attached["id"] for attached in server["os-extended-volumes:volumes_attached"]))


def release_port(client: Client, port_id: str) -> str:
    """Removes the bindings and the mark that a live migration has left on a port."""
    path = f"/v2.0/ports/{port_id}"
    port = client.get("network", path)["port"]
    hosts = resources.inactive_hosts(client, port)
    for host in hosts:
        client.request("DELETE", "network", f"{path}/bindings/{host}")
    profile = port["binding:profile"]
    if profile.pop("migrating_to", None):
        client.request("PUT", "network", path, {"port": {"binding:profile": profile}})
    elif hosts:
        # Open vSwitch's agent does not notice a deleted binding until the port is updated.
        client.request("PUT", "network", path, {"port": {"binding:host_id": port["binding:host_id"]}})
    return f"deleted {len(hosts)} bindings"


def remove_leftovers(volume: str) -> str:
    """Removes the unused attachments of the instance that has this volume, and releases its ports."""
    client = Client("service", "service")
    server = server_with(client, volume)
    uuid = server["id"]
    # Cinder is read first, so that an attachment which a retried evacuation creates meanwhile does not look unused.
    attachments = client.get("block-storage", f"/attachments?all_tenants=1&instance_id={uuid}")["attachments"]
    used = {record["attachment_id"]
            for record in client.get("compute", f"/servers/{uuid}/os-volume_attachments")["volumeAttachments"]}
    unused = [attachment["id"] for attachment in attachments if attachment["id"] not in used]
    # The ports go first, because the decider evacuates as soon as the attachments are gone.
    outputs = [release_port(client, port["id"]) for port in resources.ports_of(client, server)]
    for attachment in unused:
        client.request("DELETE", "block-storage", f"/attachments/{attachment}")
    return ", ".join([*outputs, f"deleted {len(unused)} attachments"])


def complete_attachments(client: Client, uuid: str) -> None:
    """A refresh reserves a new attachment, which Cinder refuses while the volume is `attaching`."""
    for attachment in client.get("block-storage", f"/attachments?all_tenants=1&instance_id={uuid}")["attachments"]:
        if attachment["status"] == "attaching":
            client.request("POST", "block-storage", f"/attachments/{attachment['id']}/action", {"os-complete": None})


def refresh_attachments(lab: Lab, volume: str) -> str:
    """Refreshes all attachments of the instance that has this volume."""
    # Not the owner's user, or the stop would count as the owner's wish and excuse a guest that stays down.
    client = Client("service", "service")
    server = server_with(client, volume)
    uuid = server["id"]
    needs_stop = server["status"] != "SHUTOFF"
    if needs_stop:
        owners.perform(client, "stop", uuid, None)
        wait_for(f"{uuid} to stop", lambda: client.get("compute", f"/servers/{uuid}")["server"]["status"] == "SHUTOFF")
    remove_leftovers(volume)
    complete_attachments(client, uuid)
    manage = ["nova-manage", "volume_attachment"]
    connector = machines.run_on(lab, server[HOST], *manage, "get_connector", "--json")
    machines.run_on(lab, CONTROL_PLANE, "tee", CONNECTOR, stdin=connector)
    outputs = [machines.run_on(lab, CONTROL_PLANE, *manage, "refresh", uuid, attached["id"], CONNECTOR)
               for attached in server["os-extended-volumes:volumes_attached"]]
    if needs_stop:
        owners.perform(client, "start", uuid, None)
    return "".join(outputs)
