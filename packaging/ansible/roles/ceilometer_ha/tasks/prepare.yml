---
- name: Read the hosts
  ansible.builtin.import_tasks: inspect.yml

- name: Check an installation
  ansible.builtin.include_tasks: check_present.yml
  when: ceilometer_ha_state == 'present' and inventory_hostname in ceilometer_ha_fleet.read

- name: Check a removal
  ansible.builtin.include_tasks: check_absent.yml
  when: ceilometer_ha_state == 'absent' and inventory_hostname == ceilometer_ha_coordinator and not ceilometer_ha_force | bool
