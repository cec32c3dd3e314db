---
- name: Read what the node does at boot
  ceilometer_ha_boot:
    # The agent reads a relative path from the directory of its configuration.
    named_nova_files: >-
      {{ (ceilometer_ha_options.compute.nova_config_files | default('', true)).split(',') | map('trim') | select
         | map('regex_replace', '^(?!/)', '/etc/ceilometer/') | list }}
    usual_nova_files: >-
      {{ [ceilometer_ha_kolla_nova_file] if ceilometer_ha_is_kolla
         else ['/etc/nova/nova.conf', '/etc/nova/nova-compute.conf', '/etc/nova/nova-cpu.conf', '/etc/nova/nova.conf.d/*.conf'] }}
    volumes: >-
      {{ (['nova_libvirt_qemu:/etc/libvirt/qemu'] if ceilometer_ha_has_libvirt_container | bool else []) + ceilometer_ha_nova_volumes }}
    volumes_directory: "{{ container_engine_volumes_path | default(ceilometer_ha_volumes_path) }}"
  register: ceilometer_ha_boot

- name: Refuse a node whose guests could run twice, or could not be evacuated
  ansible.builtin.fail:
    msg: "{{ ceilometer_ha_boot.obstacles | join('; also, ') }}; or stay in observe mode"
  when: ceilometer_ha_boot.obstacles | length > 0 and ceilometer_ha_acts_on_node | bool

- name: Show what stands in the way of a failover
  ansible.builtin.debug:
    msg: "Change this only when you leave observe mode: {{ ceilometer_ha_boot.obstacles | join('; also, ') }}"
  when: ceilometer_ha_boot.obstacles | length > 0
