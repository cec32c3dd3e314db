# What the agent polls, how often, and where the readings go.
#
# A source lists meters and an interval; a sink lists publishers. The format is that of
# Ceilometer's pipeline.yaml.
---
sources:
    # Health meters, which fencing decisions need within seconds.
    - name: ha_fast
      # Seconds; fractions are allowed. If a fencing tool counts samples ("the last six"), changing
      # this changes the time window it covers, so adjust the tool as well.
      interval: 1
      meters:
          # 1: storage is reachable. 0: unreachable. No sample: unknown.
          - "storage_connectivity"
          # For each gateway: loss_ratio, rtt and status.
          - "storage_gateway.*"
          # Shows that the agent is running.
          - "compute.heartbeat"
          # 1: libvirt responds. 0: it is hung or down.
          - "hypervisor.connectivity"
      sinks:
          - ha_sink
    # BMC sensors and custom pollsters: see [ipmi] and [plugins] in ceilometer_ha.conf.
    # - name: ha_bmc
    #   interval: 60
    #   meters:
    #       - "hardware.ipmi.*"
    #       - "load"
    #       - "load.*"
    #   sinks:
    #       - ha_sink

    # Instances and their states. State changes are published as they happen, so this interval
    # can be long.
    - name: ha_slow
      interval: 30
      meters:
          # libvirt's state of each instance, with its reason.
          - "instance.state"
          # The instance count, which lets the collector verify that it has the complete list.
          - "instance.round"
          # Ceilometer's standard meters, sent on change and every ten minutes.
          - "instance"
          - "power.state"
      sinks:
          - ha_sink

    # External probes of the nodes. They run only on controllers with central in
    # polling_namespaces, which learn the nodes' addresses from the local collector.
    - name: ha_outside
      # A host is down after 3 s and at least two rounds without a reply.
      interval: 1
      meters:
          # 1: the host replies on at least one network. 0: on none. No sample: undecided, or see
          # pollster.failed; the controller itself may be at fault.
          - "host.connectivity"
          # The same for each network. host_network.status would add the kind of failure.
          - "host_network.connectivity"
      sinks:
          - ha_sink

sinks:
    - name: ha_sink
      # Must be empty: transformers are not supported.
      transformers:
      publishers:
          # A bare udp:// sends to all of [publisher] collectors in ceilometer_ha.conf. You can
          # also give an address here (IPv6 in brackets). Without format=compact it sends
          # Ceilometer's messages, which Ceilometer's own collector needs.
          - udp://?format=compact
          # - udp://10.20.0.6:4953?format=compact
          # - udp://[fd00:20::6]:4953
          # RabbitMQ at [DEFAULT] transport_url, which queues readings while the collector is down.
          # If publishing fails, policy=default tries max_retry times (100), policy=queue buffers
          # max_queue_length rounds (1024) until the broker is back, and policy=drop discards.
          # ?topic= overrides [publisher_notifier] metering_topic.
          # See docs/guide/rabbitmq.md.
          # - notifier://?policy=queue&max_queue_length=1024
