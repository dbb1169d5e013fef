---
argument_specs:
  main:
    short_description: Adopts a machine that keeps its own OS
    options:
      adopt_name:
        description: The machine's name in cluster.toml.
        type: str
      adopt_programs:
        description: The directory on the control node that contains the agent for each architecture.
        type: path
      adopt_trust:
        description: The cluster's trust file on the control node.
        type: path
      adopt_provisioner:
        description: ADDRESS:PORT of the provisioner, for networks that drop its broadcasts.
        type: str
      adopt_muster:
        description: The command that runs C(muster) on the control node.
        type: str
