---
# Whether the inventory asks for an agent on this host, as it does for compute nodes.
ceilometer_ha_has_own_agent: "{{ 'ceilometer-polling-ha' in ceilometer_ha_programs or 'computes' in group_names }}"

# Releases without the observer package cannot learn their probe targets.
ceilometer_ha_is_observer: >-
  {{ ceilometer_ha_external_probes | bool and 'ceilometer-collector-ha' in ceilometer_ha_programs
     and query('ansible.builtin.fileglob', ceilometer_ha_packages ~ '/ceilometer-ha-observer_*.deb') | length > 0 }}

ceilometer_ha_units: >-
  {{ (ceilometer_ha_programs + (['ceilometer-polling-ha'] if ceilometer_ha_has_own_agent or ceilometer_ha_is_observer else []))
     | unique }}

# The observer package keeps the agent from reporting as a compute node before its configuration is written.
ceilometer_ha_package_names: >-
  {{ (['ceilometer-ha-common'] + ceilometer_ha_units + (['compute-ha'] if 'compute-ha-decider' in ceilometer_ha_units else [])
      + (['ceilometer-ha-observer'] if ceilometer_ha_is_observer and not ceilometer_ha_has_own_agent else [])) | unique }}

# An observer's polling_namespaces.
ceilometer_ha_namespaces: >-
  {{ (((ceilometer_ha_options.DEFAULT.polling_namespaces | default('compute')).split(',') if ceilometer_ha_has_own_agent else [])
      + ['central']) | map('trim') | unique | join(', ') }}
