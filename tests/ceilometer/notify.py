"""Sends a notification as Ceilometer does: notify.py TRANSPORT_URL TOPIC

Unlike Ceilometer, which only logs the error, it fails if the broker refuses a declaration.
"""

import sys

import oslo_messaging
from oslo_config import cfg


def main(url: str, topic: str) -> None:
    oslo_messaging.set_transport_defaults("ceilometer")
    transport = oslo_messaging.get_notification_transport(cfg.CONF, url)
    target = oslo_messaging.Target(topic=f"{topic}.sample")
    transport._send_notification(target, {}, {"payload": []}, version=2.0, retry=0)
    print("true")


main(*sys.argv[1:])
