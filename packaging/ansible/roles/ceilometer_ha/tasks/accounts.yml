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

# The previous task hides its whole result, because the result quotes its input.
- name: Report why the database could not be set up
  ansible.builtin.fail:
    msg: "{{ ceilometer_ha_database.stderr | default('compute-ha did not run') }}"
  when: ceilometer_ha_database.rc | default(1) != 0

# An earlier release's decider may be unable to read the migrated tables. It then fails to start, instead of keeping the
# lease.
- name: Restart the other controllers' deciders after a migration
  ansible.builtin.command: systemctl try-restart --no-block compute-ha-decider.service # noqa: command-instead-of-module
  delegate_to: "{{ item }}"
  loop: "{{ ceilometer_ha_fleet.deciders | difference([inventory_hostname]) }}"
  changed_when: true
  when: ceilometer_ha_database is changed and 'create or migrate the tables' in ceilometer_ha_database.stdout
