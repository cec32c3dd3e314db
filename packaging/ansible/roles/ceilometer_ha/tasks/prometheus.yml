---
- name: Update Prometheus's files
  delegate_to: localhost
  become: false
  vars:
    rules: "{{ ceilometer_ha_prometheus_directory }}/ceilometer-ha.rules"
    targets: "{{ ceilometer_ha_prometheus_directory }}/prometheus.yml.d/ceilometer-ha.yml"
  block:
    - name: Remove the alert rules and the scrape targets
      ansible.builtin.file:
        path: "{{ item }}"
        state: absent
      loop: ["{{ rules }}", "{{ targets }}"]
      when: ceilometer_ha_uninstalls

    - name: Write the files
      when: not ceilometer_ha_uninstalls
      block:
        - name: Create the directory of the scrape targets
          ansible.builtin.file:
            path: "{{ targets | dirname }}"
            state: directory
            mode: u+rwx

        - name: Write the alert rules
          ansible.builtin.copy:
            content: "{{ lookup('ansible.builtin.file', 'alerts.rules', rstrip=false)
              | replace(\"runbook: 'docs/\", \"runbook: '\" ~ ceilometer_ha_manual_url.rstrip('/') ~ '/') }}"
            dest: "{{ rules }}"
            mode: "0644"

        - name: Write the scrape targets
          ansible.builtin.copy:
            content: |
              # Managed by ceilometer-ha's playbook.
              {{ kept | ceilometer_ha_scrape_jobs(agents, ceilometer_ha_controller_networks, ceilometer_ha_removed) | to_nice_yaml(indent=2) }}
            dest: "{{ targets }}"
            mode: "0644"
          vars:
            kept: "{{ lookup('ansible.builtin.file', targets) if targets is file and not ceilometer_ha_is_complete else '' }}"
            agents: "{{ ceilometer_ha_controller_networks + ceilometer_ha_reached | map('extract', hostvars, 'ceilometer_ha_network') | list }}"
