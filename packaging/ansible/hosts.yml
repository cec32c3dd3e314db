# Example inventory: replace the hosts, addresses and options.
---
controllers:
  hosts:
    controller-1:
  vars:
    # Add ceilometer-polling-ha for a controller that is also a compute node.
    ceilometer_ha_programs: [ceilometer-collector-ha, compute-ha, compute-ha-decider]
    # The decider only observes until it has these files and [decider] mode is set.
    # ceilometer_ha_decider_files: [clouds.yaml, fence_devices.yaml]

computes:
  hosts:
    compute-[1:2]:
  vars:
    ceilometer_ha_programs: [ceilometer-polling-ha]

all:
  vars:
    ceilometer_ha_options:
      compute:
        storage_server_address: 192.168.0.11, 192.168.0.12
      publisher:
        # The controller's address on each network that should carry readings.
        collectors: 192.168.0.6, 10.20.0.6
