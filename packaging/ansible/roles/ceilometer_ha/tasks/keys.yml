---
- name: Create the master key
  ansible.builtin.command:
    cmd: compute-ha key rotate
    creates: /etc/ceilometer/collector/host_keys
  when: inventory_hostname == ceilometer_ha_source

- name: Give the collector the master key
  ansible.builtin.file:
    path: /etc/ceilometer/collector/host_keys
    owner: ceilometer-ha
  when: inventory_hostname == ceilometer_ha_source

- name: Give the agent its key
  when: "'ceilometer-polling-ha' in ceilometer_ha_units"
  no_log: true
  block:
    - name: Issue the host's key
      ansible.builtin.command:
        argv: [compute-ha, key, issue, --exact, --, "{{ ceilometer_ha_network.name }}"]
      delegate_to: "{{ ceilometer_ha_source }}"
      register: ceilometer_ha_key
      changed_when: false

    - name: Write the host's key
      ansible.builtin.copy:
        content: "{{ ceilometer_ha_key.stdout }}\n"
        dest: /etc/ceilometer/host_key
        owner: ceilometer-ha
        mode: "0600"
