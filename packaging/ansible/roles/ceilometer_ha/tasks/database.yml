---
- name: Set up the database on the server
  ansible.builtin.include_tasks: accounts.yml
  when: ceilometer_ha_makes_database

- name: Create the directory of the SQLite database
  ansible.builtin.file:
    path: /var/lib/ceilometer-ha
    state: directory
    owner: ceilometer-ha
    group: ceilometer-ha
    mode: "0750"
  when: ceilometer_ha_has_collector and not ceilometer_ha_makes_database

- name: Create or migrate the tables
  ansible.builtin.command: runuser --user=ceilometer-ha -- ceilometer-collector-ha dbsync
  register: ceilometer_ha_tables
  changed_when: "'nothing to do' not in ceilometer_ha_tables.stdout"
  when: ceilometer_ha_has_collector and not ceilometer_ha_makes_database
