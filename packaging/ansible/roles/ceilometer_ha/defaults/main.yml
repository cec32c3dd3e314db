---
# Where the packages of one version are, on the machine that runs Ansible. Those of another version upgrade, or go back.
ceilometer_ha_packages: "{{ playbook_dir }}/../../target/packages"

# Which of our programs a host has. Each has a package and a unit of its name.
ceilometer_ha_programs: [ceilometer-polling-ha]

# What stands in ceilometer_ha.conf, by section.
ceilometer_ha_options: {}

# What agents poll and how often: a pipeline_ha.yaml of your own, instead of the package's.
# ceilometer_ha_pipeline: "{{ inventory_dir }}/pipeline_ha.yaml"

# Signs every reading. Made once for all hosts, into a file beside the inventory; a vault may have it instead.
ceilometer_ha_secret: "{{ lookup('ansible.builtin.password', inventory_dir ~ '/telemetry_secret', length=48, chars=['hexdigits']) }}"

# absent removes our packages from the hosts; with ceilometer_ha_purge also their configuration, their state and the embedded database.
ceilometer_ha_state: present
ceilometer_ha_purge: false
