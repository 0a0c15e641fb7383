# The playbook of `nodegate provision`. To run it by hand: ansible-playbook -i INVENTORY site.yml --check --diff
- name: Hardened node hosts
  hosts: all
  # Hosts must not wait for each other, or their rollback timers would expire.
  strategy: free
  gather_facts: false
  become: true
  roles:
    - nodehost
