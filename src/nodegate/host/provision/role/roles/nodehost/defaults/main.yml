# Host variables that `nodegate provision` sets. In your own playbook, set them yourself.
nodehost_admin: "{{ ansible_user }}"
nodehost_admin_keys: []
nodehost_own_key: ""
nodehost_ssh_port: "{{ wanted_ssh_port }}"
nodehost_ssh_from: []
nodehost_ssh_rules: ["tcp dport {{ nodehost_ssh_port }} accept"]
nodehost_accept_rules: []
# The two lists above are for nftables. For ufw and firewalld: every open port, SSH first.
nodehost_openings: [{protocol: tcp, port: "{{ nodehost_ssh_port | int }}", sources: "{{ nodehost_ssh_from }}"}]
nodehost_trusted_interfaces: []
nodehost_needs: {programs: {}, interfaces: [], addresses: [], glibc: {}}
nodehost_tor4: []
nodehost_tor6: []
nodehost_rollback: 60
nodehost_system: {upgrades: true, reboot: null, time_servers: [], journal: "{{ wanted_journal_max_use }}"}
nodehost_packages: [openssh-server, nftables, sudo, logrotate, unattended-upgrades]
nodehost_users: []
nodehost_directories: []
nodehost_part_files: []
nodehost_uploads: []
nodehost_part_units: []
nodehost_parts: []
# What to do with things that the role did not make. Kept ports also need rules above.
nodehost_answers: {keep: [], adopt: [], give_up: []}
nodehost_node: {}
nodehost_pip: ""
# True if Ansible runs on the host itself, and so cannot test a login from outside.
nodehost_local: false
# For a member of a Consul cluster that provisioning builds; see files/consul.py.
nodehost_consul: {}
# True for Consul servers that are changed at the same time, because none of them has a vote.
nodehost_concurrent: false
# The gateway's domain, its certificate's file, and the command that gets one.
nodehost_certificate: {}
