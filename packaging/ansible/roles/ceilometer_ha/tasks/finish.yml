---
- name: Import the fence devices
  when: ceilometer_ha_makes_devices and inventory_hostname == ceilometer_ha_source
  vars:
    installed: /etc/ceilometer/decider/fence_devices.yaml
    imported: /etc/ceilometer/decider/.imported.yaml
  block:
    - name: Wait until every node has reported
      ansible.builtin.command: compute-ha status --format json
      register: ceilometer_ha_status
      until: >-
        ceilometer_ha_status.rc == 0 and (ceilometer_ha_status.stdout | from_json).hosts | selectattr('heartbeat') | list | length
        >= ceilometer_ha_reached_nodes | length
      retries: 20
      delay: 2
      changed_when: false

    - name: Match the BMCs to the hosts
      ansible.builtin.include_tasks: generate.yml
      vars:
        generated:
          path: "{{ imported }}"
          command: "{{ ['compute-ha', 'import-devices', '--replace', '--output', imported] + ceilometer_ha_bmc_arguments }}"
        input: "{{ lookup('ansible.builtin.unvault', ceilometer_ha_bmcs) }}"

    - name: Read the imported and the installed devices
      ansible.builtin.slurp:
        src: "{{ item }}"
      loop: ["{{ imported }}", "{{ installed }}"]
      register: ceilometer_ha_devices
      failed_when: false
      no_log: true

    # A BMC that does not answer during this run cannot be matched. Its host must not lose its entry for that.
    - name: Check that no node loses its fence device
      ansible.builtin.assert:
        that: lost | length == 0
        fail_msg: "no BMC was matched to {{ lost | join(', ') }}, so {{ installed }} was kept; repair the BMC or name its host in the list"
        quiet: true
      vars:
        listed: >-
          {{ ceilometer_ha_devices.results | selectattr('content', 'defined') | map(attribute='content') | map('b64decode')
             | map('from_yaml') | map(attribute='hosts') | map('list') | list }}
        nodes: "{{ ceilometer_ha_computes | map('extract', hostvars) | map(attribute='ansible_facts.nodename', default='') | list }}"
        lost: "{{ listed | last | difference(listed | first) | intersect(nodes) }}"

    - name: Install the devices
      ansible.builtin.copy:
        src: "{{ imported }}"
        remote_src: true
        dest: "{{ installed }}"
        group: compute-ha-decider
        mode: "0640"
      diff: false

- name: Give the deciders the devices
  when: ceilometer_ha_makes_devices and ceilometer_ha_has_decider
  block:
    - name: Copy the devices
      ansible.builtin.include_tasks: share.yml
      vars:
        shared: {path: /etc/ceilometer/decider/fence_devices.yaml}

    - name: Restart the deciders whose devices have changed
      ansible.builtin.import_tasks: services.yml

- name: Write Prometheus's files on the control node # noqa: run-once[task]
  when: ceilometer_ha_prometheus_directory | length > 0
  delegate_to: localhost
  become: false
  run_once: true
  block:
    - name: Create the directory of the scrape targets
      ansible.builtin.file:
        path: "{{ ceilometer_ha_prometheus_directory }}/prometheus.yml.d"
        state: directory
        mode: u+rwx

    - name: Write the alert rules
      ansible.builtin.copy:
        src: alerts.rules
        dest: "{{ ceilometer_ha_prometheus_directory }}/ceilometer-ha.rules"
        mode: "0644"

    - name: Write the scrape targets
      ansible.builtin.template:
        src: prometheus.yml.j2
        dest: "{{ ceilometer_ha_prometheus_directory }}/prometheus.yml.d/ceilometer-ha.yml"
        mode: "0644"

- name: Report what remains before automatic failover
  when: ceilometer_ha_has_decider and inventory_hostname == ceilometer_ha_source
  block:
    # A decider that has just started refuses a drill, and has not checked its devices yet.
    - name: Wait for the decider's startup period
      ansible.builtin.command:
        argv: [compute-ha, explain, --format=json, --, "{{ hostvars[ceilometer_ha_reached_nodes[0]].ansible_facts.nodename }}"]
      register: ceilometer_ha_explained
      until: >-
        ceilometer_ha_explained.rc == 0 and (ceilometer_ha_explained.stdout | from_json).assessment.gates | default([])
        | selectattr('gate', 'eq', 'startup') | selectattr('is_open') | list | length > 0
      retries: 20
      delay: 5
      changed_when: false
      when: ceilometer_ha_makes_devices and ceilometer_ha_reached_nodes | length > 0

    - name: Run doctor
      ansible.builtin.command: compute-ha doctor --format json
      register: ceilometer_ha_doctor
      changed_when: false
      failed_when: ceilometer_ha_doctor.stdout | length == 0

    - name: Show the remaining steps
      ansible.builtin.debug:
        msg: "{{ (ceilometer_ha_doctor.stdout | from_json).before_auto | default([]) }}"
