---
# The machine's name in cluster.toml.
adopt_name: "{{ inventory_hostname }}"

# On this host: the directory with muster-agent-x86_64 and muster-agent-aarch64, and the cluster's trust file. `make
# install` makes the first directory, the Debian package the second.
adopt_programs: "{{ '/usr/local/lib/muster' if '/usr/local/lib/muster' is ansible.builtin.directory else '/usr/lib/muster' }}"
adopt_trust: /var/lib/muster-provisioner/trust

# ADDRESS:PORT of the provisioner, for networks that drop its broadcasts.
adopt_provisioner: ""

# How `muster` is called on this host, to admit the machine's key.
adopt_muster: muster
