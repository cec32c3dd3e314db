---
- name: Create or migrate the database and its accounts
  ansible.builtin.command:
    argv:
      - compute-ha
      - setup-database
      - --admin-user={{ ceilometer_ha_database_admin_user }}
      - --admin-password-file=/dev/stdin
      - --format=json
    stdin: "{{ ceilometer_ha_database_admin_password }}"
  register: ceilometer_ha_database
  changed_when: ceilometer_ha_database.rc == 0 and (ceilometer_ha_database.stdout | from_json).changes | length > 0
  failed_when: false
  no_log: true
  when: ceilometer_ha_makes_database

# The previous task hides its whole result, because the result quotes its input.
- name: Report why the database could not be set up
  ansible.builtin.fail:
    msg: "{{ ceilometer_ha_database.stderr | default('compute-ha did not run') }}"
  when: ceilometer_ha_makes_database and ceilometer_ha_database.rc | default(1) != 0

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
