---
# Copies the secret file `shared.path` from the source controller.
- name: Read the source controller's copy of {{ shared.path }}
  ansible.builtin.slurp:
    src: "{{ shared.path }}"
  delegate_to: "{{ ceilometer_ha_source }}"
  register: ceilometer_ha_shared
  no_log: true

- name: Write {{ shared.path }}
  ansible.builtin.copy:
    content: "{{ ceilometer_ha_shared.content | b64decode }}"
    dest: "{{ shared.path }}"
    owner: "{{ shared.owner | default('root') }}"
    group: "{{ shared.group | default('compute-ha-decider') }}"
    mode: "{{ shared.mode | default('0640') }}"
  no_log: true
