# Fence devices for `compute-ha decide`. Install as /etc/ceilometer/decider/fence_devices.yaml, with
# owner root, group compute-ha-decider and mode 0640. `compute-ha doctor` checks it.

# Options that devices share. All except agent and password_file go to the fence agent: see its manual page.
templates:
  ipmi:
    agent: fence_ipmilan
    lanplus: true
    cipher: 17
    username: fencer
    # Relative to this file, and as private as this file.
    password_file: bmc.password
  pdu:
    agent: fence_apc_snmp
    community: change-me

# Ceph clusters, if `compute-ha setup` with --ceph-conf has not written ceph_login.conf. They release the locks of a host
# that is off, and can blocklist one whose power levels fail. This needs the ceph program.
#ceph_clusters:
#  main:
#    mon_host: 198.51.100.1, 198.51.100.2, 198.51.100.3
#    # One user's keyring, relative to this file, and as private as this file.
#    keyring: ceph.keyring

hosts:
  compute-1:
    levels:
      - {template: ipmi, ip: 192.0.2.11}
#      # Always the last level, and the only one of a host without a BMC.
#      # It releases only instances whose disks are all on that cluster.
#      - ceph: main

  compute-2:
    # Levels are tried in order.
    levels:
      - agent: fence_redfish
        ip: 192.0.2.12
        username: fencer
        password_file: bmc.password
      # A list is one level: both power supplies are switched off.
      - - {template: pdu, ip: 192.0.2.201, plug: 2}
        - {template: pdu, ip: 192.0.2.202, plug: 2}
    # Wait for a crash dump if a kdump notice arrives from this address.
    kdump: 198.51.100.12
