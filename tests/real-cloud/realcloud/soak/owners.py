"""Sends the requests of the guests' owners and of administrators."""
import contextlib

from ..api import IMAGE, SPARE, Client, Json, Refused
from ..layout import Failed
from . import plan
from .stage import SentRequest, Stage

ACTIONS: dict[str, Json] = {
    "reboot": {"reboot": {"type": "SOFT"}},
    "hard-reboot": {"reboot": {"type": "HARD"}},
    "stop": {"os-stop": None},
    "start": {"os-start": None},
    "rebuild": {"rebuild": {"imageRef": IMAGE}},
    "snapshot": {"createImage": {"name": "snapshot"}},
    "migrate": {"migrate": None},
    "live-migrate": {"os-migrateLive": {"host": None, "block_migration": "auto"}}}
# These need a guest that has a data volume, because a guest writes its records to its second disk, whatever that is.
NEED_DATA_VOLUME = {"attach", "detach", "back-up"}


def volumes_of(client: Client, server: str, are_spare: bool) -> list[str]:
    attached = client.get("compute", f"/servers/{server}/os-volume_attachments")["volumeAttachments"]
    volumes = [client.get("block-storage", f"/volumes/{attachment['volumeId']}")["volume"] for attachment in attached]
    return [volume["id"] for volume in volumes if (volume["name"] == SPARE) == are_spare]


def attach(client: Client, server: str, volume: str) -> None:
    body = {"volumeAttachment": {"volumeId": volume}}
    client.request("POST", "compute", f"/servers/{server}/os-volume_attachments", body)


def act(client: Client, server: str, action: Json) -> None:
    client.request("POST", "compute", f"/servers/{server}/action", action)


def perform(client: Client, kind: str, server: str, volume: str | None) -> None:
    match kind:
        case "delete":
            client.request("DELETE", "compute", f"/servers/{server}")
        case "attach":
            attach(client, server, str(volume))
        case "detach":
            client.request("DELETE", "compute", f"/servers/{server}/os-volume_attachments/{volume}")
        case "back-up":
            client.request("POST", "block-storage", "/backups", {"backup": {"volume_id": volume, "force": True}})
        case "resize":
            flavor = client.get("compute", f"/servers/{server}")["server"]["flavor"]["original_name"]
            act(client, server, {"resize": {"flavorRef": "small" if flavor == "tiny" else "tiny"}})
        case _:
            act(client, server, ACTIONS[kind])


def send(stage: Stage, client: Client, request: plan.Request, server: str, volume: str | None) -> None:
    if not stage.wait_until(request.at):
        return
    description = f"{request.kind} of {stage.watch.history[0].name_of(server)}"
    sent = SentRequest(server, request.kind)
    stage.requests.append(sent)
    stage.timeline.add("owner", description)
    try:
        perform(client, request.kind, server, volume)
    except Refused as refusal:
        sent.is_refused = True
        stage.timeline.add("owner", f"{description} is refused with {refusal.status}: {refusal.body[:200]}")
    except (Failed, OSError) as failure:
        sent.error = str(failure)[:300]
        stage.timeline.add("owner", f"{description} has failed: {sent.error}")


def confirm_resizes(stage: Stage, client: Client) -> None:
    """Confirms each finished resize or cold migration. One that fails now is tried again at the next call."""
    for uuid, server in stage.watch.nova.servers.items():
        if server.state == "resized" and not server.task:
            with contextlib.suppress(Failed, OSError):
                act(client, uuid, {"confirmResize": None})
                stage.requests.append(SentRequest(uuid, "confirm"))
                stage.timeline.add("owner", f"confirmation of the move of {server.name}")
