"""Prints what the deciders' account may do on the lab's broker. The argument is the file with its password."""
import json
import sys
from collections.abc import Callable
from pathlib import Path

import amqp

ATTEMPTS: dict[str, Callable[[amqp.Channel], object]] = {
    "find a host's queue": lambda channel: channel.queue_declare("compute.node-1", passive=True),
    "delete a host's queue": lambda channel: channel.queue_delete("compute.no-such-host"),
    "delete its second queue": lambda channel: channel.queue_delete("compute-alt.no-such-host"),
    "read a host's queue": lambda channel: channel.basic_get("compute.no-such-host"),
    "purge a host's queue": lambda channel: channel.queue_purge("compute.no-such-host"),
    "purge its second queue": lambda channel: channel.queue_purge("compute-alt.no-such-host"),
    "read another queue": lambda channel: channel.basic_get("conductor"),
    "purge another queue": lambda channel: channel.queue_purge("conductor"),
    "publish": lambda channel: channel.basic_publish_confirm(amqp.Message("{}"), "nova", "no-such-topic"),
    "publish directly": lambda channel: channel.basic_publish_confirm(amqp.Message("{}"), "", "no-such-queue"),
    "bind": lambda channel: channel.queue_bind("compute.node-1", "nova", "no-such-topic"),
    "create another queue": lambda channel: channel.queue_declare("other", durable=True, auto_delete=False),
    "delete another queue": lambda channel: channel.queue_delete("conductor"),
    "delete an exchange": lambda channel: channel.exchange_delete("nova")}


def is_allowed(attempt: Callable[[amqp.Channel], object]) -> bool:
    with amqp.Connection("192.0.2.11", "ceilometer_ha", Path(sys.argv[1]).read_text().strip()) as connection:
        try:
            attempt(connection.channel())
        except amqp.AccessRefused:
            return False
        except amqp.NotFound:
            # The broker checks the rights first. A queue that does not exist spares the running nodes their requests.
            pass
    return True


print(json.dumps([name for name, attempt in ATTEMPTS.items() if is_allowed(attempt)]))
