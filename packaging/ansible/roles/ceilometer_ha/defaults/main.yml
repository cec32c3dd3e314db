---
# Directory on the Ansible control node with the packages of one version. Change it to upgrade or downgrade.
ceilometer_ha_packages: "{{ playbook_dir }}/../../target/packages"

# Programs to install on a host. Each has a package and a systemd unit of the same name.
ceilometer_ha_programs: [ceilometer-polling-ha]

# Whether hosts with a collector also ping the compute nodes. This adds the agent to them.
ceilometer_ha_external_probes: true

# Options for ceilometer_ha.conf, by section.
ceilometer_ha_options: {}

# Optional pipeline_ha.yaml that replaces the packaged one.
# ceilometer_ha_pipeline: "{{ inventory_dir }}/pipeline_ha.yaml"

# Files to copy into /etc/ceilometer/decider on hosts with compute-ha-decider: clouds.yaml, fence_devices.yaml and
# password files. They may be encrypted with ansible-vault.
ceilometer_ha_decider_files: []

# Packages installed together with those files. Add snmp or openssh-client for fence agents that need them.
ceilometer_ha_fence_packages: [fence-agents, ipmitool]

# Secret that signs readings. Generated once into a file next to the inventory; you can supply it from a vault instead.
ceilometer_ha_secret: "{{ lookup('ansible.builtin.password', inventory_dir ~ '/telemetry_secret', length=48, chars=['hexdigits']) }}"

# "absent" removes the packages. With ceilometer_ha_purge it also deletes configuration, state and the SQLite database.
ceilometer_ha_state: present
ceilometer_ha_purge: false
