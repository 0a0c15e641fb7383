# Removes only what provisioning created. Home directories and the node's data stay.
- name: Stop services
  ansible.builtin.systemd_service:
    name: "{{ item }}"
    enabled: false
    state: stopped
  loop: "{{ nodehost_state.gone.units }}"

- name: Remove files
  ansible.builtin.file:
    path: "{{ item }}"
    state: absent
  diff: false
  loop: "{{ nodehost_state.gone.files }}"

- name: Remove users
  ansible.builtin.command:
    argv: [sh, -c, "{{ lookup('ansible.builtin.file', 'dismiss.sh') }}", dismiss, "{{ item }}"]
  changed_when: true
  loop: "{{ nodehost_state.gone.administrators + nodehost_state.gone.users }}"
  loop_control:
    label: "{{ item }}"

- name: Forget services
  ansible.builtin.systemd_service:
    daemon_reload: true
  when: nodehost_state.gone.units | length > 0
