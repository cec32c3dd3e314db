"""Receives the deciders' notifications on the rack, and appends each event to notifications.log as a line of JSON."""
import json
import time
from dataclasses import asdict, dataclass
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, HTTPServer

from .layout import RACK, Lab, address

PORT = 8090
URL = f"http://{address(RACK)}:{PORT}/"


@dataclass(frozen=True)
class Delivery:
    """One event of a notification, with the time at which it has arrived."""
    time: float
    kind: str
    host: str
    message: str
    # The text of the whole notification.
    text: str


def read_deliveries(lab: Lab) -> list[Delivery]:
    lines = lab.notifications.read_text().split("\n")[:-1] if lab.notifications.exists() else []
    return [Delivery(**json.loads(line)) for line in lines]


def main(lab: Lab) -> None:
    class Handler(BaseHTTPRequestHandler):
        # A decider that dies while it sends must not block the others.
        timeout = 5

        def do_POST(self) -> None:
            notification = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            with lab.notifications.open("a") as file:
                for event in notification["events"]:
                    delivery = Delivery(time.time(), event["kind"], event["host"], event["message"],
                                        notification["text"])
                    print(json.dumps(asdict(delivery)), file=file)
            self.send_response(HTTPStatus.NO_CONTENT)
            self.end_headers()

    HTTPServer((address(RACK), PORT), Handler).serve_forever()
