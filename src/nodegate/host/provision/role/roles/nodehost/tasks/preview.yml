# With --check: files whose directory exists are compared (see --diff); all other changes are listed.
- name: Would do
  ansible.builtin.debug:
    msg: "{{ item }}"
  changed_when: true
  loop: >-
    {{ (['install ' + nodehost_state.packages | join(', ')] if nodehost_state.packages else [])
       + (nodehost_state.copies | map('regex_replace', '^', 'keep a copy of ') | list)
       + (nodehost_state.homes | map(attribute='home') | map('regex_replace', '^', 'change the owner of ') | list)
       + (nodehost_state.users | map('regex_replace', '^', 'add user ') | list)
       + (['add user ' + nodehost_admin] if nodehost_state.admin_missing else [])
       + (nodehost_state['keys'] | map('regex_replace', '^.* ', 'add a key of ') | list)
       + (nodehost_old_keys | map(attribute='name') | map('regex_replace', '^', 'remove the key ') | list)
       + (nodehost_state.gone.administrators | map('regex_replace', '^', 'remove administrator ') | list)
       + (nodehost_state.gone.users | map('regex_replace', '^', 'remove user ') | list)
       + (nodehost_state.gone.units | map('regex_replace', '^', 'stop and remove ') | list)
       + (nodehost_state.gone.files | map('regex_replace', '^', 'remove ') | list)
       + (nodehost_state.peers | map('regex_replace', '^', 'remove the peer ') | list)
       + (nodehost_state.directories | map('regex_replace', '^', 'make directory ') | list)
       + (nodehost_state.homeless | map('regex_replace', '^', 'write ') | list)
       + (['install nodegate'] if nodehost_state.pip else [])
       + (nodehost_state.forget | map('regex_replace', '^', 'remove from Consul: ') | list)
       + ([nodehost_state.consul_action + ' ' + nodehost_consul.unit] if nodehost_state.consul_action else [])
       + nodehost_state.consul
       + (['get a certificate'] if nodehost_state.certificate else [])
       + (nodehost_state.start | map('regex_replace', '^', 'start ') | list)
       + (nodehost_state.restart | map('regex_replace', '^', 'restart ') | list)
       + (['load SSH and firewall (' + nodehost_state.firewall + ') under the rollback timer'] if nodehost_state.guard else []) }}

- name: Compare files
  ansible.builtin.command:
    argv: "{{ nodehost_put }}"
    stdin: "{{ nodehost_put_how | combine({'items': nodehost_compared, 'check': true}) | to_json }}"
  check_mode: false
  register: nodehost_written
  changed_when: nodehost_written.stdout | length > 0
  vars:
    nodehost_compared: >-
      {{ (nodehost_stale_files + (nodehost_state.guarded if nodehost_state.guard else []))
         | rejectattr('path', 'in', nodehost_state.homeless) | list }}

- name: Compare uploads
  ansible.builtin.debug:
    msg: "write {{ item.path }}"
  changed_when: true
  loop: >-
    {{ nodehost_uploads | selectattr('path', 'in', nodehost_state.files)
       | rejectattr('path', 'in', nodehost_state.homeless) | list }}
  loop_control:
    label: "{{ item.path }}{{ nodehost_note }}"
