- name: Refuse what would lock the operator out
  ansible.builtin.fail:
    msg: "{{ nodehost_state.refusals | join('\n') }}"
