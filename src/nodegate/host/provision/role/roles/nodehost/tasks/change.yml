# Before the record, which makes these files the role's own. Debian 12's `cp --parents` fails on absolute paths.
- name: Keep a copy
  ansible.builtin.command:
    argv: [sh, -c, 'install -d -m 0700 "$2" && mkdir -p "$2${1%/*}" && cp -aT --backup=numbered "$1" "$2$1"',
           copy, "{{ item }}", /var/lib/nodehost/replaced]
  changed_when: true
  loop: "{{ nodehost_state.copies }}"

# Before any other change, so that the record survives an interruption.
- name: Note what is going to be made
  ansible.builtin.command:
    argv: "{{ nodehost_put }}"
    stdin: "{{ nodehost_put_how | combine({'items': nodehost_own_directories[:1]
               + [nodehost_record | combine({'content': nodehost_state.record})]}) | to_json }}"
  changed_when: false
  when: nodehost_state.record | length > 0

# nodegate runs HAProxy in its own unit. A previously installed HAProxy keeps its service.
- name: Mask the service of the package haproxy
  ansible.builtin.command:
    argv: [systemctl, mask, haproxy.service]
  changed_when: true
  when: "'haproxy' in nodehost_state.packages"

- name: Install packages
  ansible.builtin.apt:
    name: "{{ nodehost_state.packages }}"
    update_cache: true
    install_recommends: false
  when: nodehost_state.packages | length > 0

- name: Add users
  ansible.builtin.user:
    name: "{{ item.name }}"
    comment: "{{ item.comment }}"
    home: "{{ item.home }}"
    shell: /usr/sbin/nologin
    system: true
    create_home: false
  loop: "{{ nodehost_users | selectattr('name', 'in', nodehost_state.users) }}"
  loop_control:
    label: "{{ item.name }}"

# Before the user exists: after an interrupted run, this file shows that the role added the user.
- name: Let the administrator use sudo
  ansible.builtin.command:
    argv: "{{ nodehost_put }}"
    stdin: "{{ nodehost_put_how | combine({'items': nodehost_stale_files | selectattr('path', '==', nodehost_sudo_file) | list}) | to_json }}"
  changed_when: true
  when: nodehost_state.admin_missing

- name: Add the administrator
  ansible.builtin.user:
    name: "{{ nodehost_admin }}"
    shell: /bin/bash
    groups: [sudo]
    append: true
  when: nodehost_state.admin_missing

# By its own unit, which knows how, and before its data gets another owner.
- name: Stop replaced services
  ansible.builtin.systemd_service:
    name: "{{ item }}"
    state: stopped
  loop: "{{ nodehost_state.stop }}"

- name: Hand over existing home directories
  ansible.builtin.command:
    argv: [chown, --recursive, --no-dereference, "{{ item.name }}:", "{{ item.home }}/"]
  changed_when: false
  loop: "{{ nodehost_state.homes }}"
  loop_control:
    label: "{{ item.name }}"

- name: Create the administrator's .ssh directory
  ansible.builtin.file:
    path: "{{ nodehost_state.admin_home }}/.ssh"
    state: directory
    owner: "{{ nodehost_admin }}"
    group: "{{ nodehost_state.admin_group }}"
    mode: "0700"
  when: nodehost_state['keys'] | length > 0

- name: Add the administrator's keys
  ansible.builtin.lineinfile:
    path: "{{ nodehost_state.admin_home }}/.ssh/authorized_keys"
    line: "{{ item }}"
    create: true
    owner: "{{ nodehost_admin }}"
    group: "{{ nodehost_state.admin_group }}"
    mode: "0600"
  loop: "{{ nodehost_state['keys'] }}"
  loop_control:
    label: "{{ item | regex_replace('^.* ', '') }}"

- name: Make directories
  ansible.builtin.command:
    argv: "{{ nodehost_put }}"
    stdin: "{{ nodehost_put_how | combine({'items': nodehost_missing_directories}) | to_json }}"
  changed_when: true
  when: nodehost_missing_directories | length > 0
  vars:
    nodehost_missing_directories: "{{ nodehost_wanted.directories | selectattr('path', 'in', nodehost_state.directories) | list }}"

# Before the unit is rewritten: after an interrupted run, the old unit still shows which peers to remove.
- name: Remove HORNET's former peers
  when: nodehost_state.peers | length > 0
  block:
    - name: Stop the node
      ansible.builtin.systemd_service:
        name: "{{ nodehost_node.unit }}"
        state: stopped

    - name: Remove the peers from peering.json
      ansible.builtin.command:
        argv: "{{ ['runuser', '-u', nodehost_node.name, '--', 'python3', '-I', '-c', lookup('ansible.builtin.file', 'peering.py'),
                   nodehost_node.data + '/peering.json'] + nodehost_state.peers }}"
      changed_when: true

- name: Write files
  ansible.builtin.command:
    argv: "{{ nodehost_put }}"
    stdin: "{{ nodehost_put_how | combine({'items': nodehost_stale_files}) | to_json }}"
  changed_when: true
  when: nodehost_stale_files | length > 0

- name: Upload files
  ansible.builtin.copy:
    src: "{{ item.src }}"
    dest: "{{ item.path }}"
    owner: "{{ item.owner }}"
    group: "{{ item.group }}"
    mode: "{{ item.mode }}"
  diff: false
  loop: "{{ nodehost_uploads | selectattr('path', 'in', nodehost_state.files) }}"
  loop_control:
    label: "{{ item.path }}{{ nodehost_note }}"

# Before SSH moves, because it depends on the network and may fail.
- name: Install nodegate
  when: nodehost_state.pip
  block:
    # Plain commands, because Ansible's pip module needs Python libraries that a bare host lacks.
    # It is made again for a new Python, which does not find the old one's packages.
    - name: Create nodegate's virtual environment
      ansible.builtin.command:
        argv: [sh, -c, "rm -f /opt/nodegate/.provisioned /opt/nodegate/bin/python* && python3 -I -m venv /opt/nodegate"]
      changed_when: true
      when: nodehost_state.venv

    - name: Install nodegate with pip
      ansible.builtin.command:
        argv: "{{ ['/opt/nodegate/bin/pip', 'install', '--quiet', '--disable-pip-version-check']
                  + (['--force-reinstall'] if '.whl' in nodehost_pip else []) + [nodehost_pip] }}"
      changed_when: true

    - name: Check that nodegate runs
      ansible.builtin.command:
        argv: [/opt/nodegate/bin/nodegate, version]
      changed_when: false

    - name: Note what was installed
      ansible.builtin.copy:
        dest: /opt/nodegate/.provisioned
        content: "{{ nodehost_pip }}\n"
        mode: "0644"

- name: Change SSH and firewall
  when: nodehost_state.guard
  ansible.builtin.include_tasks: guard.yml

- name: Remove what the document no longer names
  when: nodehost_state.remove
  ansible.builtin.include_tasks: remove.yml

- name: Reload systemd
  ansible.builtin.systemd_service:
    daemon_reload: true
  when: nodehost_state.files | select('match', '/etc/systemd/system/') | length > 0

# Before a restart, because a removed server counts towards the majority until then.
- name: Remove from Consul
  ansible.builtin.command:
    argv: "{{ nodehost_settle }}"
    stdin: "{{ nodehost_cluster | combine({'forget': [item]}) | to_json }}"
  changed_when: true
  loop: "{{ nodehost_state.forget }}"

# An agent that is stopped leaves the cluster, and the gateways would lose its node until it is back. So a rotation kills
# it, unless its name or address changes. The next task reports a failure, with Consul's log.
- name: Run Consul
  vars:
    nodehost_consul_how: "{{ 'replace'
                             if nodehost_state.consul_action == 'restart'
                             and nodehost_consul.rotation | default('') | length > 0
                             and 'server' not in nodehost_consul
                             and '/etc/consul.d/nodegate.hcl' not in nodehost_state.files
                             else nodehost_state.consul_action }}"
  ansible.builtin.command:
    argv: "{{ nodehost_services + [nodehost_consul_how, nodehost_consul.unit] }}"
  changed_when: true
  failed_when: false
  register: nodehost_consul_run
  when: nodehost_state.consul_action | length > 0

# Also after a restart, so that the next server restarts only when this one votes again.
- name: Wait for Consul
  ansible.builtin.command:
    argv: "{{ nodehost_settle }}"
    stdin: "{{ nodehost_cluster
               | combine({'has_failed': nodehost_consul_run.rc | default(0) != 0, 'pending': nodehost_state.consul})
               | to_json }}"
  changed_when: true
  when: nodehost_state.consul_action | length > 0 or nodehost_state.consul | length > 0

- name: Forget earlier failures
  ansible.builtin.command:
    argv: "{{ ['sh', '-c', 'systemctl reset-failed \"$@\" 2> /dev/null; date +%s.%6N', 'forget']
              + nodehost_state.start + nodehost_state.restart }}"
  changed_when: false
  register: nodehost_moment
  when: (nodehost_state.start + nodehost_state.restart) | length > 0

- name: Start services
  ansible.builtin.command:
    argv: "{{ nodehost_services + ['start'] + nodehost_state.start }}"
  changed_when: true
  when: nodehost_state.start | length > 0

- name: Restart services
  ansible.builtin.command:
    argv: "{{ nodehost_services + ['restart'] + nodehost_state.restart }}"
  changed_when: true
  when: nodehost_state.restart | length > 0

- name: See that services stay up
  ansible.builtin.command:
    argv: "{{ ['sh', '-c', lookup('ansible.builtin.file', 'settled.sh'), 'settled', nodehost_moment.stdout]
              + nodehost_state.start + nodehost_state.restart }}"
  changed_when: false
  when: (nodehost_state.start + nodehost_state.restart) | length > 0

- name: Note what provisioning made
  ansible.builtin.command:
    argv: "{{ nodehost_put }}"
    stdin: "{{ nodehost_put_how | combine({'items': [nodehost_record | combine({'content': nodehost_state.settled})]}) | to_json }}"
  changed_when: false

- name: Serve HTTPS
  when: nodehost_state.certificate
  block:
    - name: Get a certificate
      ansible.builtin.command:
        argv: "{{ nodehost_certificate.command }}"
      changed_when: true

  rescue:
    - name: Say so
      ansible.builtin.fail:
        msg: >-
          There is no certificate for {{ nodehost_certificate.domain }} yet. All its addresses must be gateways whose
          port 80 is open; then run the command again.
          {{ ansible_failed_result.stdout | default('') | regex_findall('Detail: .*') | join(' ')
             or ansible_failed_result.stderr_lines | default([]) | join(' ') }}
