---
- name: Run the stage
  ansible.builtin.include_tasks: "{{ ceilometer_ha_stage | default(ceilometer_ha_state) }}.yml"
  when: ceilometer_ha_stage | default('') != 'finish' or inventory_hostname == ceilometer_ha_coordinator
