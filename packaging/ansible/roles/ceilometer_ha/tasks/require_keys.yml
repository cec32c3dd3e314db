---
- name: Reject readings without a host key
  ansible.builtin.import_tasks: options.yml
  vars:
    ceilometer_ha_requires_keys: true

# One at a time, so that the other collectors keep storing.
- name: Restart the controller's services
  ceilometer_ha_units:
    names: "{{ ceilometer_ha_units }}"
  throttle: 1
