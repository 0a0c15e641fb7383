# Modules log their arguments to the host's journal, and the inspection receives all file contents, including keys.
ansible_no_target_syslog: true

nodehost_others_keep_time: [chrony, chronyd, ntp, ntpd, ntpsec, openntpd]
nodehost_guard: /usr/local/sbin/nodehost-guard
nodehost_record: {path: /var/lib/nodehost/made.json, owner: root, group: root, mode: "0600"}
nodehost_sshd_file: /etc/ssh/sshd_config.d/00-nodehost.conf
nodehost_sudo_file: "/etc/sudoers.d/nodehost-{{ nodehost_admin }}"

# Files that are written under the rollback timer. For ufw and firewalld, the inspection replaces nftables.conf.
nodehost_guarded:
  - path: "{{ nodehost_sshd_file }}"
    content: "{{ lookup('ansible.builtin.template', 'sshd.conf.j2') }}"
    public: true  # nothing in it is secret
    validate: /usr/sbin/sshd -t -f %s
    owner: root
    group: root
    mode: "0600"
  - path: /etc/nftables.conf
    content: "{{ lookup('ansible.builtin.template', 'nftables.conf.j2') }}"
    validate: /usr/sbin/nft -c -f %s
    owner: root
    group: root
    mode: "0644"

nodehost_system_files:
  - path: "{{ nodehost_guard }}"
    content: "{{ lookup('ansible.builtin.file', 'guard.sh', rstrip=false) }}"
    owner: root
    group: root
    mode: "0755"
  - path: /etc/systemd/system/nodehost-recover.service
    content: "{{ lookup('ansible.builtin.file', 'recover.service', rstrip=false) }}"
    owner: root
    group: root
    mode: "0644"
  - path: "{{ nodehost_sudo_file }}"
    content: "{{ nodehost_admin }} ALL=(ALL:ALL) NOPASSWD:ALL\n"
    validate: /usr/sbin/visudo -cf %s
    owner: root
    group: root
    mode: "0440"
  - path: /etc/systemd/journald.conf.d/nodehost.conf
    content: "{{ lookup('ansible.builtin.template', 'journald.conf.j2') }}"
    owner: root
    group: root
    mode: "0644"
  - path: /etc/systemd/timesyncd.conf.d/nodehost.conf
    content: "{{ lookup('ansible.builtin.template', 'timesyncd.conf.j2') }}"
    owner: root
    group: root
    mode: "0644"
  - path: /etc/sysctl.d/60-nodehost.conf
    content: "{{ wanted_sysctl | join('\n') }}\n"
    owner: root
    group: root
    mode: "0644"
  - path: /etc/apt/apt.conf.d/60nodehost
    content: "{{ lookup('ansible.builtin.template', 'upgrades.conf.j2') }}"
    owner: root
    group: root
    mode: "0644"

nodehost_node_files:
  - path: "/etc/systemd/system/{{ nodehost_node.unit | default('') }}"
    content: "{{ lookup('ansible.builtin.template', 'node.service.j2') if nodehost_node else '' }}"
    owner: root
    group: root
    mode: "0644"
  - path: "/etc/default/{{ nodehost_node.name | default('') }}"
    content: "{{ lookup('ansible.builtin.template', 'node.env.j2') if nodehost_node else '' }}"
    owner: root
    group: root
    mode: "0600"
  - path: "/etc/default/{{ nodehost_node.name | default('') }}-neighbours"
    content: ""  # filled in by the inspection
    keep: "{{ nodehost_node.neighbours_kept | default(false) }}"
    owner: root
    group: root
    mode: "0600"
  - path: "/etc/logrotate.d/{{ nodehost_node.name | default('') }}"
    content: "{{ lookup('ansible.builtin.template', 'logrotate.j2') if nodehost_node else '' }}"
    owner: root
    group: root
    mode: "0644"

nodehost_neighbours: >-
  {{ {'file': '/etc/default/' + nodehost_node.name + '-neighbours', 'beside': '/etc/default/' + nodehost_node.name,
      'wanted': nodehost_node.neighbours, 'peers': nodehost_node.peers,
      'unit': '/etc/systemd/system/' + nodehost_node.unit} if nodehost_node else {} }}

nodehost_files: "{{ nodehost_system_files + (nodehost_node_files if nodehost_node else []) + nodehost_part_files }}"

nodehost_own_directories:
  - {path: /var/lib/nodehost, owner: root, group: root, mode: "0755"}
  - {path: /etc/systemd/journald.conf.d, owner: root, group: root, mode: "0755"}
  - {path: /etc/systemd/timesyncd.conf.d, owner: root, group: root, mode: "0755"}

nodehost_own_units:
  - {name: systemd-journald.service, restart_on: [/etc/systemd/journald.conf.d/nodehost.conf]}
  - name: systemd-timesyncd.service
    restart_on: [/etc/systemd/timesyncd.conf.d/nodehost.conf]
    unless: "{{ nodehost_others_keep_time }}"
  - {name: logrotate.timer, restart_on: []}
  - {name: systemd-sysctl.service, restart_on: [/etc/sysctl.d/60-nodehost.conf]}

nodehost_upgrade_units:
  - {name: apt-daily.timer, restart_on: []}
  - {name: apt-daily-upgrade.timer, restart_on: []}

nodehost_look:
  - python3
  - -I  # keeps the working directory out of the module path
  - -c
  - "{{ lookup('ansible.builtin.file', 'look.py') }}"
  - facts
  - "{{ lookup('ansible.builtin.file', 'facts.py') }}"
  - private
  - "{{ lookup('ansible.builtin.file', 'private.py') }}"
  - record
  - "{{ lookup('ansible.builtin.file', 'record.py') }}"
  - neighbours
  - "{{ lookup('ansible.builtin.file', 'neighbours.py') }}"
  - sshd
  - "{{ lookup('ansible.builtin.file', 'sshd.py') }}"
  - firewalls
  - "{{ lookup('ansible.builtin.file', 'firewalls.py') }}"
  - listeners
  - "{{ lookup('ansible.builtin.file', 'listeners.py') }}"
  - answers
  - "{{ lookup('ansible.builtin.file', 'answers.py') }}"
  - existing
  - "{{ lookup('ansible.builtin.file', 'existing.py') }}"
  - refusals
  - "{{ lookup('ansible.builtin.file', 'refusals.py') }}"
  - consul
  - "{{ lookup('ansible.builtin.file', 'consul.py') }}"
  - state
  - "{{ lookup('ansible.builtin.file', 'state.py') }}"

# Creates directories and writes files; reads the items from `stdin`.
nodehost_put: "{{ nodehost_look[:6] + ['put', lookup('ansible.builtin.file', 'put.py')] }}"
nodehost_settle: "{{ nodehost_look[:6] + ['consul', lookup('ansible.builtin.file', 'consul.py')] }}"
nodehost_cluster: "{{ nodehost_consul | combine({'is_concurrent': nodehost_concurrent}) if nodehost_consul else {} }}"
nodehost_services: [sh, -c, "{{ lookup('ansible.builtin.file', 'services.sh') }}", services]
nodehost_put_how:
  texts: "{{ nodehost_state.texts }}"
  notes: "{{ nodehost_state.notes }}"
  diff: "{{ ansible_diff_mode }}"
nodehost_stale_files: "{{ nodehost_files | selectattr('path', 'in', nodehost_state.files) | list }}"

nodehost_state: "{{ nodehost_looked.stdout | from_json }}"
nodehost_old_keys: "{{ nodehost_state.gone['keys'] }}"
# The change summary of a private file in a loop.
nodehost_note: "{{ ' (' + nodehost_state.notes[item.path] + ')' if item.path in nodehost_state.notes else '' }}"

nodehost_wanted:
  admin: "{{ nodehost_admin }}"
  admin_keys: "{{ nodehost_admin_keys }}"
  own_key: "{{ nodehost_own_key }}"
  ssh_port: "{{ nodehost_ssh_port | int }}"
  ssh_from: "{{ nodehost_ssh_from }}"
  sshd_file: "{{ nodehost_sshd_file }}"
  sudo_file: "{{ nodehost_sudo_file }}"
  guarded: "{{ nodehost_guarded }}"
  openings: "{{ nodehost_openings }}"
  trusted_interfaces: "{{ nodehost_trusted_interfaces }}"
  tor4: "{{ nodehost_tor4 }}"
  tor6: "{{ nodehost_tor6 }}"
  needs: "{{ nodehost_needs }}"
  files: "{{ nodehost_files }}"
  uploads: "{{ nodehost_uploads }}"
  directories: "{{ nodehost_own_directories + nodehost_directories }}"
  users: "{{ nodehost_users }}"
  packages: "{{ nodehost_packages + [{'name': 'systemd-timesyncd', 'unless': nodehost_others_keep_time}] }}"
  part_units: "{{ nodehost_part_units | map(attribute='name') }}"
  parts: "{{ nodehost_parts }}"
  answers: "{{ nodehost_answers }}"
  neighbours: "{{ nodehost_neighbours }}"
  units: "{{ nodehost_own_units + (nodehost_upgrade_units if nodehost_system.upgrades else []) + nodehost_part_units }}"
  pip: "{{ nodehost_pip }}"
  pip_mark: /opt/nodegate/.provisioned
  local: "{{ nodehost_local }}"
  consul: "{{ nodehost_cluster }}"
  certificate: "{{ nodehost_certificate }}"
