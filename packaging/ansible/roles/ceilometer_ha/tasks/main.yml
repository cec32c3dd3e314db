---
- name: Require the keys once this run has given every host one
  ansible.builtin.include_tasks: require_keys.yml
  when:
    - ceilometer_ha_stage | default('') == 'finish' and ceilometer_ha_state == 'present' and ceilometer_ha_is_complete
    - ceilometer_ha_has_collector and ceilometer_ha_host_keys | bool and not ceilometer_ha_requires_keys | bool

- name: Run the stage
  ansible.builtin.include_tasks: "{{ ceilometer_ha_stage | default(ceilometer_ha_state) }}.yml"
  when: ceilometer_ha_stage | default('') != 'finish' or inventory_hostname == ceilometer_ha_coordinator
