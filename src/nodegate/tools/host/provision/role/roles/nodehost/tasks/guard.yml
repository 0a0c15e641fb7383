# Changes SSH and the firewall under a rollback timer on the host. Whatever happens to the connection or the control
# machine, the host ends up either unchanged or fully changed.
- name: Remember the way in
  ansible.builtin.set_fact:
    nodehost_before: {user: "{{ ansible_user }}", port: "{{ ansible_port }}", become: "{{ ansible_become | default(true) }}"}

- name: Change under the timer
  block:
    - name: Keep what there is and set the timer
      ansible.builtin.command:
        argv: "{{ [nodehost_guard, 'arm', nodehost_rollback | string, nodehost_state.firewall]
                  + (nodehost_state.guarded | map(attribute='path') | list)
                  + (nodehost_old_keys | map(attribute='file') | unique) }}"
      changed_when: false

    - name: Remove keys
      ansible.builtin.lineinfile:
        path: "{{ item.file }}"
        search_string: "{{ item.key }}"
        state: absent
      diff: false
      loop: "{{ nodehost_old_keys }}"
      loop_control:
        label: "{{ item.name }}"

    - name: Write SSH and firewall
      ansible.builtin.command:
        argv: "{{ nodehost_put }}"
        stdin: "{{ nodehost_put_how | combine({'items': nodehost_state.guarded}) | to_json }}"
      register: nodehost_written
      changed_when: nodehost_written.stdout | length > 0

    - name: Load SSH and firewall
      ansible.builtin.command:
        argv: ["{{ nodehost_guard }}", apply, "{{ nodehost_ssh_port }}"]
      changed_when: true

    - name: Take the new way in
      ansible.builtin.set_fact:
        ansible_port: "{{ nodehost_ssh_port | int }}"
        ansible_user: "{{ nodehost_admin }}"
        ansible_become: true

    - name: Forget the old connection
      ansible.builtin.meta: reset_connection

    - name: Log in again
      ansible.builtin.wait_for_connection:
        connect_timeout: 5
        sleep: 1
        timeout: "{{ [nodehost_rollback | int - 10, 10] | max }}"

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
        ansible_port: "{{ nodehost_before.port | int }}"
        ansible_user: "{{ nodehost_before.user }}"
        ansible_become: "{{ nodehost_before.become | bool }}"

    - name: Forget the new connection
      ansible.builtin.meta: reset_connection

    - name: Wait for the old way in
      ansible.builtin.wait_for_connection:
        connect_timeout: 5
        sleep: 1
        timeout: "{{ nodehost_rollback | int + 60 }}"

    - name: Put everything back
      ansible.builtin.command:
        argv: ["{{ nodehost_guard }}", rollback]
      changed_when: false

    - name: Say so
      ansible.builtin.fail:
        msg: "SSH and firewall were put back as they were. {{ nodehost_wrong }}"
