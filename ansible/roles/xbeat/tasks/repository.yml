---
# The web server is trusted once, for the key. It never says whether signatures count.
- name: Look for the signing key
  ansible.builtin.stat:
    path: "{{ xbeat__keyring }}"
  register: xbeat__keyring_found

# Even without `force`, get_url replaces a file if the server has a newer one. Later keys come with the package.
- name: Get the signing key
  when: not xbeat__keyring_found.stat.exists
  block:
    - name: Have the directory for the signing key
      ansible.builtin.file:
        path: "{{ xbeat__keyring | dirname }}"
        state: directory
        mode: "0755"

    - name: Download the signing key
      ansible.builtin.get_url:
        url: "{{ xbeat_repository }}/xbeat.asc"
        dest: "{{ xbeat__keyring }}"
        mode: "0644"

- name: Write the source for apt
  ansible.builtin.copy:
    content: |
      Types: deb
      URIs: {{ xbeat_repository }}/apt
      Suites: stable
      Components: main
      Signed-By: {{ xbeat__keyring }}
    dest: /etc/apt/sources.list.d/xbeat.sources
    mode: "0644"
  register: xbeat__repository
  when: ansible_facts.pkg_mgr == 'apt'

# The next tasks ask apt in check mode, in which it does not update them.
- name: Update the lists of apt
  ansible.builtin.apt:
    update_cache: true
    cache_valid_time: "{{ 0 if xbeat__repository is changed or xbeat_version else 3600 }}"
  changed_when: false
  when: ansible_facts.pkg_mgr == 'apt' and not ansible_check_mode

- name: Write the source for dnf
  ansible.builtin.copy:
    content: |
      [xbeat]
      name=xbeat
      baseurl={{ xbeat_repository }}/dnf
      gpgkey=file://{{ xbeat__keyring }}
      gpgcheck=1
      repo_gpgcheck=1
      enabled=1
    dest: /etc/yum.repos.d/xbeat.repo
    mode: "0644"
  when: ansible_facts.pkg_mgr in ['dnf', 'dnf5']
