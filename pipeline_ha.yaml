# What the agent polls, how often, and where the readings go.
#
# A source names meters and an interval; a sink names receivers. The format is that of
# Ceilometer's pipeline.yaml.
---
sources:
    # Health: what a decider needs within seconds.
    - name: ha_fast
      # Seconds; fractions are allowed. A decider that counts samples ("the last six") sees a longer
      # or shorter stretch of time when this changes: tell it, or leave it alone.
      interval: 1
      meters:
          # 1: this node reaches its storage. 0: it does not. No sample: it could not find out.
          - "storage_connectivity"
          # For each gateway: loss_ratio, rtt and status.
          - "storage_gateway.*"
          # The agent lives, and counts.
          - "compute.heartbeat"
          # 1: libvirt answers. 0: it hangs or is dead.
          - "hypervisor.connectivity"
      sinks:
          - ha_sink
    # The node's BMC, and pollsters of your own: see [ipmi] and [plugins] in ceilometer_ha.conf.
    # - name: ha_bmc
    #   interval: 60
    #   meters:
    #       - "hardware.ipmi.*"
    #       - "load"
    #       - "load.*"
    #   sinks:
    #       - ha_sink

    # Instances: which there are, and in what state. What happens to one between two rounds is told
    # when it happens, so this interval need not be short.
    - name: ha_slow
      interval: 30
      meters:
          # libvirt's state of each instance, with its reason.
          - "instance.state"
          # How many instances there are: who has all of a round knows that there are no others.
          - "instance.round"
          # Ceilometer's own two, on change and every ten minutes.
          - "instance"
          - "power.state"
      sinks:
          - ha_sink

    # The nodes, looked at from outside by a controller with polling_namespaces = central and a list
    # of hosts in [central] hosts_file. 300 hosts on two networks are 1,500 readings a round.
    # - name: ha_outside
    #   interval: 5
    #   meters:
    #       # 1: the host answers on one of its networks. 0: on none of them. No sample: see
    #       # pollster.failed, the fault may be the controller's own.
    #       - "host.connectivity"
    #       # For each network of a host: connectivity and status.
    #       - "host_network.*"
    #   # Hosts that are in no file, or all of them. An IPv6 address stands in brackets.
    #   resources:
    #       - icmp://10.0.0.21?host=compute-1&network=management
    #   sinks:
    #       - ha_sink

sinks:
    - name: ha_sink
      # Must stay empty: this version has no transformers.
      transformers:
      publishers:
          # Every collector that [publisher] collectors of ceilometer_ha.conf names. Or one that is named
          # here, an IPv6 address in brackets.
          - udp://
          # - udp://10.20.0.6:4953
          # - udp://[fd00:20::6]:4953
          # The message broker of [DEFAULT] transport_url, from which a collector takes what it missed.
          # What the broker doesn't take is kept as the policy says: default tries it max_retry times
          # (100), queue keeps max_queue_length rounds (1024) until there is a way, drop keeps nothing.
          # The topic is [publisher_notifier] metering_topic unless ?topic= names one; docs/delivery.md
          # has the rest.
          # - notifier://?policy=queue&max_queue_length=1024
