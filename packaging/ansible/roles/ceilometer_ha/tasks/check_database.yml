---
- name: Verify the database's certificates
  ceilometer_ha_certificate:
    servers: "{{ ceilometer_ha_database_servers }}"
    ca: "{{ ceilometer_ha_database_ca }}"
  when: inventory_hostname in ceilometer_ha_controllers
    and ceilometer_ha_database_parameters in ['?ssl_ca=' ~ ceilometer_ha_database_ca_file, '?ssl_mode=VERIFY_IDENTITY']

- name: Check the database's disks
  when: inventory_hostname == ceilometer_ha_coordinator
  vars:
    host_count: "{{ ceilometer_ha_controllers | union(ceilometer_ha_computes) | length }}"
    is_kollas: "{{ ceilometer_ha_uses_kolla_database | bool and enable_mariadb | default(true) | bool }}"
    found: "{{ ceilometer_ha_fleet.read | map('extract', hostvars) | list | ceilometer_ha_running(ceilometer_ha_database_servers) }}"
  block:
    - name: Compare the binary log that we would write with the free space
      ceilometer_ha_disk:
        hosts: "{{ host_count }}"
        database: "{{ ceilometer_ha_database_name }}"
        writes_unchanged: "{{ ceilometer_ha_writes_unchanged }}"
        config: "{{ hostvars[item].node_config_directory | default('/etc/kolla') ~ '/mariadb/galera.cnf' if is_kollas | bool else omit }}"
        data: "{{ (volume if volume is abs else volumes ~ '/' ~ volume ~ '/_data') if is_kollas | bool else omit }}"
      vars:
        volume: "{{ hostvars[item].mariadb_datadir_volume | default('mariadb') }}"
        volumes: "{{ container_engine_volumes_path | default(ceilometer_ha_volumes_path) }}"
      delegate_to: "{{ item }}"
      loop: "{{ ceilometer_ha_galera_members if is_kollas | bool else found.hosts }}"
      # With a template in ignore_errors, a failure would not stop the other hosts.
      when: not ceilometer_ha_force | bool

    - name: List the database servers whose disks are out of reach
      ansible.builtin.debug:
        msg: >-
          The free space of {{ found.others | join(', ') }} was not checked; add each server's host to the group mariadb. A binary
          log takes {{ 20 + host_count | int // 2 }} GB in 14 days.
      when: not is_kollas | bool and found.others | length > 0
