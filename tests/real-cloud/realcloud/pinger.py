"""Pings the guests from the tenant's network, and appends the time of each answer to answers/MAC.

One request to all IPv6 nodes reaches every guest, so the pinger needs no API and works while OpenStack is down.
"""
import contextlib
import ipaddress
import select
import socket
import struct
import time

from .layout import Lab

PERIOD_SECONDS = 0.25
ECHO_REQUEST, ECHO_REPLY = 128, 129
# Neutron's `base_mac`. The nodes' own interfaces answer too.
GUEST_PREFIX = "fa:16:3e:"


def mac_of(link_local: str) -> str:
    """Reverses the modified EUI-64 format of RFC 4291."""
    identifier = ipaddress.IPv6Address(link_local).packed[8:]
    return (bytes([identifier[0] ^ 2]) + identifier[1:3] + identifier[5:]).hex(":")


def read_answers(lab: Lab, mac: str) -> list[float]:
    path = lab.answers / mac
    return [float(line) for line in path.read_text().split("\n")[:-1]] if path.exists() else []


def last_answer(lab: Lab, mac: str) -> float:
    path = lab.answers / mac
    return path.stat().st_mtime if path.exists() else 0


def record_answers(lab: Lab, connection: socket.socket, until: float) -> None:
    while (left := until - time.monotonic()) > 0 and select.select([connection], [], [], left)[0]:
        packet, sender = connection.recvfrom(1500)
        if packet[0] == ECHO_REPLY and (mac := mac_of(sender[0])).startswith(GUEST_PREFIX):
            with (lab.answers / mac).open("a") as file:
                file.write(f"{time.time():.3f}\n")


def main(lab: Lab) -> None:
    lab.answers.mkdir(exist_ok=True)
    everyone = ("ff02::1", 0, 0, socket.if_nametoindex("tenant"))
    # The kernel fills in the checksum.
    request = struct.pack("!BBHHH", ECHO_REQUEST, 0, 0, 1, 0)
    with socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6) as connection:
        while True:
            # The bridge has no carrier while every node is off.
            with contextlib.suppress(OSError):
                connection.sendto(request, everyone)
            record_answers(lab, connection, time.monotonic() + PERIOD_SECONDS)
