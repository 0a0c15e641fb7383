# One inspection finds all pending work, and each task changes only what differs. A second run ends here.
- name: Look at the host
  ansible.builtin.command:
    argv: "{{ nodehost_look }}"
    stdin: "{{ nodehost_wanted | to_json }}"
  check_mode: false
  changed_when: false
  register: nodehost_looked

- name: Do what differs
  when: (nodehost_state.refusals + nodehost_state.steps) | length > 0
  ansible.builtin.include_tasks: "{{ 'refuse' if nodehost_state.refusals | length > 0 else 'preview' if ansible_check_mode else 'change' }}.yml"
