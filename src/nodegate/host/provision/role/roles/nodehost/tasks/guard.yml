# Changes SSH and the firewall in two stages. The first opens the new way in beside the old one, and the second closes
# the old one. Unless a new login works after each, the host rolls back by itself, even after a reboot.
# A local run cannot log in from outside. Until the owner has done so, both of its stages leave the old way open.
- name: Remember the way in
  ansible.builtin.set_fact:
    nodehost_ssh_arguments: "{{ ansible_ssh_extra_args | default('') }}"

- name: Change under the timer
  block:
    # A rollback since the inspection would have outdated its findings.
    - name: Resume the interrupted change
      ansible.builtin.command:
        argv: ["{{ nodehost_guard }}", hold, "true"]
      changed_when: false
      when: nodehost_state.interrupted

    - name: Keep what there is and set the timer
      ansible.builtin.command:
        argv: "{{ [nodehost_guard, 'arm', nodehost_rollback | string, nodehost_state.firewall, nodehost_state.login_port | string]
                  + (nodehost_state.guarded | map(attribute='path') | list)
                  + (nodehost_old_keys | map(attribute='file') | unique) }}"
      changed_when: false

    # Only reports the whole change, because each stage makes a part of it.
    - name: Write SSH and firewall
      ansible.builtin.command:
        argv: "{{ nodehost_put }}"
        stdin: "{{ nodehost_put_how | combine({'items': nodehost_state.guarded, 'check': true}) | to_json }}"
      register: nodehost_written
      changed_when: nodehost_written.stdout | length > 0

    - name: Write both ways in
      ansible.builtin.command:
        argv: "{{ [nodehost_guard, 'hold'] + nodehost_put }}"
        stdin: "{{ nodehost_put_how | combine({'items': nodehost_state.trial}) | to_json }}"
      changed_when: false

    - name: Open both ways in
      ansible.builtin.command:
        argv: ["{{ nodehost_guard }}", trial, "{{ nodehost_ssh_port }}"]
      changed_when: false

    - name: Try the new way in
      ansible.builtin.import_tasks: login.yml

    - name: Take the new way in
      ansible.builtin.set_fact:
        ansible_port: "{{ nodehost_ssh_port | int }}"
        ansible_user: "{{ nodehost_admin }}"
        ansible_become: true

    - name: Close the old way in
      ansible.builtin.command:
        argv: "{{ [nodehost_guard, 'hold'] + nodehost_put }}"
        stdin: "{{ nodehost_put_how | combine({'items': nodehost_state.guarded}) | to_json }}"
      changed_when: false

    - name: Remove keys
      ansible.builtin.command:
        argv: ["{{ nodehost_guard }}", hold, sed, --in-place, --follow-symlinks, '\|{{ item.key }}|d', "{{ item.file }}"]
      changed_when: true
      loop: "{{ nodehost_old_keys }}"
      loop_control:
        label: "{{ item.name }}"

    - name: Load SSH and firewall
      ansible.builtin.command:
        argv: ["{{ nodehost_guard }}", "{{ 'trial' if nodehost_state.awaits_login else 'apply' }}", "{{ nodehost_ssh_port }}"]
      changed_when: true

    - name: Try the only way in
      ansible.builtin.import_tasks: login.yml

    - name: Stop the timer
      ansible.builtin.command:
        argv: ["{{ nodehost_guard }}", disarm]
      changed_when: false

  rescue:
    - name: Note what went wrong
      ansible.builtin.set_fact:
        nodehost_wrong: >-
          {{ ansible_failed_task.name }}:
          {{ ansible_failed_result.results | default([]) | selectattr('failed', 'defined') | selectattr('failed')
             | map(attribute='msg') | join('; ') or ansible_failed_result.stderr | default('', true)
             or ansible_failed_result.msg | default('no reason given') }}

    - name: Put everything back
      ansible.builtin.command:
        argv: ["{{ nodehost_guard }}", rollback]
      changed_when: false
      register: nodehost_rolled_back

    - name: Say so
      ansible.builtin.fail:
        msg: "{{ ['SSH and firewall were put back as they were. ' + nodehost_wrong, nodehost_rolled_back.stderr] | select | join('\n') }}"
