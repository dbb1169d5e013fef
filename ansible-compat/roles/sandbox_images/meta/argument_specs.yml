---
argument_specs:
  main:
    short_description: Deploys locked container images, one node at a time
    options:
      sandbox_images_lock:
        description: The lock file that names the images. Defaults to the one in the checkout that contains this role.
        type: path
      sandbox_images_node:
        description: The node's name in Kubernetes.
        type: str
      sandbox_images_timeout:
        description: Seconds in which a pod must become ready with a new image. Otherwise it is rolled back to the old image.
        type: float
      sandbox_images_steady:
        description: Seconds for which a container must stay ready without a restart.
        type: float
      sandbox_images_kubectl_host:
        description: The inventory host that runs kubectl. Defaults to the first ready server.
        type: str
      sandbox_images_kubectl:
        description: The command that runs kubectl on that host.
        type: str
      sandbox_images_pull:
        description: The command that pulls an image on a node.
        type: str
      sandbox_images_ctr:
        description: The command that runs containerd's ctr on a node, in the Kubernetes namespace.
        type: str
  timer:
    short_description: Installs a systemd timer that pulls the repository and deploys the images in its lock file
    options:
      sandbox_images_repository:
        description: The repository with this role and the lock file. Defaults to the origin of this checkout.
        type: str
      sandbox_images_inventory:
        description: The inventory of the nodes, as a path in the repository or an absolute path.
        type: str
      sandbox_images_user:
        description: The user who runs ansible-pull. This user's SSH key must be authorized on the nodes.
        type: str
      sandbox_images_webhook:
        description: A Slack or Discord webhook for failure notifications.
        type: str
