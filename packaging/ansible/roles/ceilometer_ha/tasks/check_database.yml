---
- name: Verify the database's certificates
  ceilometer_ha_certificate:
    servers: "{{ ceilometer_ha_database_servers }}"
    ca: "{{ ceilometer_ha_database_ca }}"
  when: inventory_hostname in ceilometer_ha_controllers
    and ceilometer_ha_database_parameters in ['?ssl_ca=' ~ ceilometer_ha_database_ca_file, '?ssl_mode=VERIFY_IDENTITY']
