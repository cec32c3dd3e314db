---
- name: Update the APT cache
  ansible.builtin.apt:
    update_cache: true
    cache_valid_time: 86400

- name: Create the package directory
  ansible.builtin.file:
    path: /var/cache/ceilometer-ha
    state: directory
    mode: "0755"

- name: Copy the packages
  ansible.builtin.copy:
    src: "{{ query('ansible.builtin.fileglob', pattern) | first | default(pattern) }}"
    dest: /var/cache/ceilometer-ha/{{ item }}.deb
    mode: "0644"
  vars:
    pattern: "{{ ceilometer_ha_packages }}/{{ item }}_*.deb"
  loop: "{{ ceilometer_ha_package_names }}"

# Ansible's own module takes a file only if what it depends on is installed, and these depend on each other in one version.
- name: Install the packages # noqa: command-instead-of-module
  ansible.builtin.command:
    argv: "{{ command + files }}"
  vars:
    command: [apt-get, install, --yes, --no-install-recommends, --allow-downgrades, --option=Dpkg::Options::=--force-confold]
    files: "{{ ceilometer_ha_package_names | map('regex_replace', '(.+)', '/var/cache/ceilometer-ha/\\1.deb') }}"
  environment:
    DEBIAN_FRONTEND: noninteractive
    LC_ALL: C
  register: ceilometer_ha_installed
  changed_when: "'\n0 upgraded, 0 newly installed, 0 to remove' not in ceilometer_ha_installed.stdout"

- name: Write the configuration
  ansible.builtin.template:
    src: ceilometer_ha.conf.j2
    dest: /etc/ceilometer/ceilometer_ha.conf
    owner: root
    group: ceilometer-ha
    mode: "0640"
  diff: false
  register: ceilometer_ha_configured

- name: Write the pipeline file
  ansible.builtin.copy:
    src: "{{ ceilometer_ha_pipeline }}"
    dest: /etc/ceilometer/pipeline_ha.yaml
    mode: "0644"
  register: ceilometer_ha_piped
  when: ceilometer_ha_pipeline is defined and 'ceilometer-polling-ha' in ceilometer_ha_units

- name: Install the fence agents
  ansible.builtin.apt:
    name: "{{ ceilometer_ha_fence_packages }}"
    install_recommends: false
  when: "'compute-ha-decider' in ceilometer_ha_units and ceilometer_ha_decider_files | length > 0"

- name: Write the decider's credentials
  ansible.builtin.copy:
    src: "{{ item }}"
    dest: /etc/ceilometer/decider/{{ item | basename }}
    owner: root
    group: compute-ha-decider
    mode: "0640"
  diff: false
  loop: "{{ ceilometer_ha_decider_files }}"
  register: ceilometer_ha_credentials
  when: "'compute-ha-decider' in ceilometer_ha_units"

- name: Create or migrate the database schema
  ansible.builtin.command: runuser --user=ceilometer-ha -- ceilometer-collector-ha dbsync
  register: ceilometer_ha_tables
  changed_when: "'nothing to do' not in ceilometer_ha_tables.stdout"
  when: "'ceilometer-collector-ha' in ceilometer_ha_programs"

- name: Enable and start the services
  ansible.builtin.systemd:
    name: "{{ item }}"
    enabled: true
    state: "{{ (ceilometer_ha_configured.changed or ceilometer_ha_piped.changed or has_new_credentials) | ternary('restarted', 'started') }}"
  vars:
    has_new_credentials: "{{ item == 'compute-ha-decider' and ceilometer_ha_credentials is changed }}"
  loop: "{{ ceilometer_ha_units }}"

- name: Check that the collector is ready
  ansible.builtin.uri:
    url: http://127.0.0.1:9181/readyz
    return_content: true
  when: "'ceilometer-collector-ha' in ceilometer_ha_programs"

- name: Run the node checks
  ansible.builtin.command: ceilometer-polling-ha --check
  changed_when: false
  when: ceilometer_ha_has_own_agent
