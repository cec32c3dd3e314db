//! The codes of findings on both nodes and controllers.
//!
//! Each entry below reads `name: Severity, "remedy";`, and its doc comment is the code's description in the manual. The
//! entries of a group share the fields in the group's heading, which [`Code`] explains.
//!
//! Pure: no I/O and no clock.

use crate::Check;
use crate::code::{Code, Severity, catalogue};

catalogue! {
    list: SHARED;

    check: Broker, subject: "", area: "" {
        /// A RabbitMQ node accepts the login and messages.
        broker_ok: Pass;
        /// A RabbitMQ node cannot be reached. Like the other faults of a node, it only warns while another node works.
        broker_unreachable: Fail, "check that RabbitMQ is running, that firewalls allow its port and that `[DEFAULT] transport_url` is correct";
        /// A RabbitMQ node does not answer in time.
        broker_hung: Fail, "RabbitMQ is hung or packets are being dropped: check its log and load, and the firewalls";
        /// TLS to a RabbitMQ node fails.
        broker_tls_failed: Fail, "correct the `ssl` options of `[oslo_messaging_rabbit]`, or the broker's certificate";
        /// RabbitMQ refuses the login.
        broker_login_refused: Fail, "correct the user and password in `[DEFAULT] transport_url`, or run `rabbitmqctl change_password USER`";
        /// RabbitMQ refuses the virtual host.
        broker_vhost_refused: Fail, "correct the virtual host in `[DEFAULT] transport_url`, or grant access with `rabbitmqctl set_permissions`";
        /// RabbitMQ returns another error.
        broker_failed: Fail, "check RabbitMQ's log and the user's permissions (`rabbitmqctl list_permissions`)";
        /// RabbitMQ blocks publishers.
        broker_blocking: Fail, "check its memory and disk alarms with `rabbitmq-diagnostics alarms`";
    }

    check: Queue, subject: "", area: "" {
        /// A topic's queue has a consumer and at most 10,000 messages.
        queue_ok: Pass;
        /// A topic's queue does not exist. On a node, it only warns.
        queue_missing: Fail, "start the collector or an agent; either one declares the queue";
        /// A topic's queue has no consumer. On a node, it only warns.
        queue_unconsumed: Fail, "start the collector and check that `[collector] topics` includes this topic; its `/readyz` shows why it is not consuming";
        /// More than 10,000 messages wait in a topic's queue.
        queue_backlog: Warn, "check the database's write throughput; a backlog after an outage clears by itself";
        /// A queue's state could not be read.
        queue_unchecked: Unchecked, "check RabbitMQ's log and the user's permissions, after resolving any finding about the broker";
    }

    check: Clock, subject: "this machine", area: "" {
        /// NTP synchronizes the clock.
        ntp_ok: Pass;
        /// NTP does not synchronize the clock.
        ntp_off: Warn, "install an NTP client such as chrony and check that it can reach its servers";
        /// The state of NTP is unknown.
        ntp_unchecked: Unchecked, "check with `chronyc tracking` or `ntpq -p`";
        /// The clock is within 1 s of the collector's or the database's.
        clock_ok: Pass;
        /// The clock is off by more than 1 s.
        clock_skewed: Warn, "correct the wrong clock and enable NTP; check with `timedatectl` or `chronyc tracking`";
        /// The clock is off by more than `clock_tolerance`.
        clock_wrong: Fail, "correct the wrong clock and enable NTP; check with `timedatectl` or `chronyc tracking`";
    }

    check: Secret, subject: "", area: "" {
        /// The shared secret is set.
        secret_set: Pass;
        /// The shared secret is publicly known. With `allow_weak_secret`, it only warns.
        secret_weak: Fail, "generate a new secret with `openssl rand -hex 24` and set it on all hosts";
        /// A file with a secret is not world-readable.
        secret_file_private: Pass;
        /// A file with a secret is world-readable.
        secret_file_exposed: Warn, "`chgrp` the file to the daemon's group and run `chmod o-r FILE`, or move the secret to a separate file (docs/guide/security.md)";
        /// The files of secrets and keys could not be examined.
        secrets_unchecked: Unchecked, "check that the files exist, and that their disk and the DNS resolver respond";
    }

    check: Key, subject: "", area: "" {
        /// No host keys are configured.
        keys_unused: Pass;
    }
}
