# Runs Muster's provisioner on a Linux host that is wired to the machines' LAN:
#
#   docker compose up -d
#   docker compose exec muster muster up
name: muster
services:
  muster:
    image: localhost/muster:latest
    container_name: muster
    restart: unless-stopped
    # Machines boot by broadcasts, which do not cross Docker's own networks.
    network_mode: host
    volumes:
      # cluster.toml, state/, and home/ with the operator key, .ssh and .kube.
      - data:/data
    read_only: true
    tmpfs:
      - /tmp
    security_opt:
      - no-new-privileges:true
    cap_drop:
      - ALL
    # Once its ports are open, `muster serve` keeps only the first one.
    cap_add:
      - NET_BIND_SERVICE # ports 67, 69 and 80
      - NET_RAW # `muster doctor` looks for other DHCP servers and used addresses
      - CHOWN # `muster serve` gives its state to the user `muster`,
      - SETUID # and becomes that user
      - SETGID
      - DAC_OVERRIDE # commands add downloads and images to that user's directory
      - FOWNER
      - KILL # `docker stop` reaches that user's process
volumes:
  data:
