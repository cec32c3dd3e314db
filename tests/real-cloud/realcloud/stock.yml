# Evaluates kolla-ansible's templates and variables for stock.py. It contacts no host.
- hosts: control:compute
  connection: local
  gather_facts: false
  vars:
    # Its definition needs a collection from Ansible Galaxy.
    kolla_same_external_internal_vip: true
  tasks:
    - name: Set the facts that the templates read
      ansible.builtin.set_fact:
        cacheable: true
        hostname: "{{ inventory_hostname }}"
        nodename: "{{ inventory_hostname }}"
        architecture: x86_64
        processor_vcpus: 1
        memtotal_mb: 1024
        mgmt: {ipv4: {address: "{{ ansible_host }}"}}

    - name: Render the templates
      vars:
        service_name: "{{ item.key | dirname }}"
        keystone_domain_directory: {stat: {exists: false}}
        wsrep_notify_stat: {stat: {exists: false}}
        mariadb_shard_group: mariadb
      ansible.builtin.set_fact:
        lab_files: "{{ lab_files | default({}) | combine({item.key: lookup('template', item.value)}) }}"
      loop: "{{ lab_templates[inventory_hostname] | dict2items }}"

    - name: Save the results
      run_once: true
      vars:
        lab_results:
          files: "{{ dict(ansible_play_hosts | zip(ansible_play_hosts | map('extract', hostvars, 'lab_files'))) }}"
          clouds: "{{ lookup('template', lab_ansible ~ '/templates/clouds.yaml.j2') }}"
          services: "{{ query('vars', *query('varnames', '_ks_services$')) | flatten }}"
          users: "{{ query('vars', *query('varnames', '_ks_users$')) | flatten }}"
          roles: "{{ query('vars', *query('varnames', '_ks_user_roles$')) | flatten }}"
          sasl_login: ["{{ libvirt_sasl_authname }}", "{{ libvirt_sasl_password }}"]
          has_proxysql: "{{ enable_proxysql | bool }}"
          timeouts:
            http-request: "{{ haproxy_http_request_timeout }}"
            http-keep-alive: "{{ haproxy_http_keep_alive_timeout }}"
            connect: "{{ haproxy_connect_timeout }}"
            client: "{{ haproxy_client_timeout }}"
            server: "{{ haproxy_server_timeout }}"
      ansible.builtin.copy:
        content: "{{ lab_results | to_nice_json }}"
        dest: "{{ inventory_dir }}/results.json"
        mode: "0600"
