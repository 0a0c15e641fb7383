# Only one attempt: after several failures, fail2ban or sshd's own penalties would close the old way in too.
- name: Log in again
  ansible.builtin.command:
    argv: ["{{ nodehost_guard }}", hold, "true"]
  changed_when: false
  ignore_unreachable: true
  register: nodehost_login
  vars:
    ansible_port: "{{ nodehost_ssh_port | int }}"
    ansible_user: "{{ nodehost_admin }}"
    ansible_become: true
    ansible_ssh_timeout: 15
    # A shared connection would prove nothing. It stays open for a rollback.
    ansible_ssh_extra_args: "{{ nodehost_ssh_arguments }} -S none"

- name: Check the new login
  ansible.builtin.fail:
    msg: "{{ nodehost_login.msg | trim | split('\n') | last }}"
  when: nodehost_login is unreachable
