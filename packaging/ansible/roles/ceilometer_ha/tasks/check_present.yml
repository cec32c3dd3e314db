---
- name: Check the variables
  ansible.builtin.fail:
    msg: "{{ problems }}"
  when: problems | length > 0
  vars:
    problems: "{{ checks | rejectattr('holds') | map(attribute='otherwise') | list }}"
    files: "{{ query('ansible.builtin.fileglob', ceilometer_ha_packages ~ '/ceilometer-ha-common' ~ ceilometer_ha_suffix) }}"
    missing: >-
      {{ ([ceilometer_ha_bmcs] | select | list + ceilometer_ha_ca_files + ceilometer_ha_broker_ca_files + ceilometer_ha_ceph_configs)
         | unique | reject('file') | list }}
    changes_passwords: >-
      {{ ceilometer_ha_makes_database and ceilometer_ha_fleet.newest | length > 0 and inventory_hostname in ceilometer_ha_controllers
         and ['reader', 'collector', 'decider'] | map('regex_replace', '^', ceilometer_ha_directory ~ '/database_') | reject('file') | list | length > 0 }}
    checks:
      - holds: "{{ ceilometer_ha_mode in ['observe', 'approve', 'auto'] }}"
        otherwise: ceilometer_ha_mode must be observe, approve or auto
      - holds: "{{ ceilometer_ha_network.missing | length == 0 }}"
        otherwise: "these interfaces have no address: {{ ceilometer_ha_network.missing | join(', ') }}"
      - holds: "{{ ceilometer_ha_nova_transport_urls is not string }}"
        otherwise: ceilometer_ha_nova_transport_urls must be a list
      - holds: "{{ files | length == 1 }}"
        otherwise: "{{ ceilometer_ha_packages }} must hold the packages of one version; run `make release`"
      - holds: "{{ ceilometer_ha_admin_file is file or 'clouds.yaml' in ceilometer_ha_given_files or 'decider/clouds.yaml' in ceilometer_ha_fleet.newest
          or not (ceilometer_ha_has_decider and (ceilometer_ha_is_kolla or ceilometer_ha_may_act) or ceilometer_ha_clusters_from | length > 0) }}"
        otherwise: "{{ ceilometer_ha_admin_file }} does not exist; under kolla-ansible, `post-deploy` writes it"
      - holds: "{{ missing | length == 0 }}"
        otherwise: "{{ missing | join(', ') }} does not exist"
      - holds: "{{ ceilometer_ha_makes_devices or 'fence_devices.yaml' in ceilometer_ha_given_files
          or 'decider/fence_devices.yaml' in ceilometer_ha_fleet.newest or ceilometer_ha_options.decider.fence_devices_file is defined
          or not (ceilometer_ha_has_decider and ceilometer_ha_may_act) }}"
        otherwise: "no host could be fenced; list the BMCs in {{ ceilometer_ha_directory }}/bmcs.csv, or stay in observe mode"
      - holds: "{{ ceilometer_ha_has_listener or not (ceilometer_ha_has_decider and ceilometer_ha_may_act) }}"
        otherwise: >-
          nobody would be told when a failover needs a person; set mail_to, webhook_url_file or prometheus_alerts in
          ceilometer_ha_options.decider as docs/guide/get-protected.md describes, or stay in observe mode
      - holds: "{{ not changes_passwords or ceilometer_ha_controllers is subset(ceilometer_ha_reached) }}"
        otherwise: >-
          a database password is missing from {{ ceilometer_ha_directory }}, and a new one would lock out the controllers
          that this run does not reach; restore the file, or include every controller
      - holds: "{{ ceilometer_ha_ceph_fence | string | lower in ['auto', 'true', 'false', 'yes', 'no'] }}"
        otherwise: ceilometer_ha_ceph_fence must be auto, true or false
      - holds: "{{ ceilometer_ha_has_ceph_login or ceilometer_ha_ceph_level != 'yes' and ceilometer_ha_hosts_without_bmc | length == 0 }}"
        otherwise: "the Ceph fence needs a key. {{ ceilometer_ha_ceph_advice }}"
      - holds: "{{ ceilometer_ha_ceph_keyring is not file or ceilometer_ha_ceph_monitors | length == 1 }}"
        otherwise: "copy a ceph.conf with the mon_host of the key's cluster to {{ ceilometer_ha_own_ceph_conf }}"

- name: Check that the repositories have the further packages; ceph-common needs one of Ceph's
  ansible.builtin.dnf:
    name: "{{ ceilometer_ha_further_packages }}"
    enablerepo: "{{ ceilometer_ha_dnf_repositories }}"
  check_mode: true
  changed_when: false
  when: ansible_facts.os_family != 'Debian' and ceilometer_ha_has_decider and ceilometer_ha_further_packages | length > 0

- name: Check the node's boot
  ansible.builtin.include_tasks: check_boot.yml
  when: ceilometer_ha_has_own_agent

- name: Check that Nova sends service tokens from the controller
  ceilometer_ha_tokens:
    directories: >-
      {{ [node_config_directory | default('/etc/kolla')] | product(['/nova-api', '/nova-conductor']) | map('join') | list
         if ceilometer_ha_is_kolla else ['/etc/nova'] }}
  when: ceilometer_ha_may_act and inventory_hostname in ceilometer_ha_controllers

- name: Check the cloud
  ansible.builtin.include_tasks: check_cloud.yml
  when: inventory_hostname == ceilometer_ha_source and ceilometer_ha_has_decider and ceilometer_ha_makes_credential

- name: Check the database
  ansible.builtin.include_tasks: check_database.yml
  when: ceilometer_ha_makes_database
